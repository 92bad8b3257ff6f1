package sqsapi

import (
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// fullFor is how long a queue that was found full counts as that.
	fullFor = time.Second
	// sharers is how many processes can use up their room at once without passing the limit.
	sharers = 8
	// maxRooms bounds the queues that a process remembers; forgetting one costs a count.
	maxRooms = 10_000
)

// rooms keep the limit of messages in flight for standard queues that have split, where a claim sees only its own segment. A process
// counts them, takes a share of the room that is left, and counts again when it has given out as many.
type rooms struct {
	mu sync.Mutex // guards of
	of map[queue.SubscriptionID]room
}

type room struct {
	messages  int
	fullUntil queue.Millis
}

// change returns a queue's room as it is after do.
func (r *rooms) change(id queue.SubscriptionID, do func(*room)) room {
	r.mu.Lock()
	defer r.mu.Unlock()
	one, known := r.of[id]
	if r.of == nil || !known && len(r.of) >= maxRooms {
		r.of = make(map[queue.SubscriptionID]room)
	}
	do(&one)
	r.of[id] = one
	return one
}

// claim is Consume.Claim within the limit of the whole queue.
func (c *call) claim(req consume.ClaimRequest) (consume.Claimed, error) {
	if c.q.fifo() || len(c.q.m.Segments) < 2 {
		return c.Consume.Claim(c.x.ReadContext(), req)
	}
	id := c.q.sub.ID
	have := c.rooms.change(id, func(*room) {})
	if have.messages <= 0 && c.Clock.Millis() >= have.fullUntil {
		st, err := c.Consume.StatusOf(c.ctx, c.q.m, c.q.sub, consume.StatusReads)
		if err != nil {
			return consume.Claimed{}, err
		}
		if have.messages = (c.q.sub.MaxInFlight - int(st.InFlight) + sharers - 1) / sharers; have.messages <= 0 {
			have.fullUntil = c.Clock.Millis().Add(fullFor)
		}
		c.rooms.change(id, func(r *room) { *r = have })
	}
	if have.messages <= 0 {
		select {
		case <-time.After(min(req.Wait, fullFor)): // or long polls would spin
		case <-c.ctx.Done():
			return consume.Claimed{}, c.ctx.Err()
		}
		return consume.Claimed{}, &queue.Error{Op: "claim", Kind: queue.KindThrottled, Code: queue.CodeTooManyInFlight}
	}
	claimed, err := c.Consume.Claim(c.x.ReadContext(), req)
	c.rooms.change(id, func(r *room) {
		for i := range claimed.Deliveries {
			r.messages -= claimed.Deliveries[i].Count
		}
	})
	return claimed, err
}
