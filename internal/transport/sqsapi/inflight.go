package sqsapi

import (
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/lib/lru"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// fullRecheck is how long a queue that was found full is assumed to stay full.
	fullRecheck = time.Second
	// assumedProcesses is how many processes can use up their quotas at once without exceeding the limit.
	assumedProcesses = 8
	// maxQuotas bounds the queues that a process remembers. Forgetting a queue only costs a recount.
	maxQuotas = lru.FleetSize
)

// inFlightQuotas enforces the limit on messages in flight for standard queues that have split, where a claim sees only
// its own segment. A process counts the messages in flight, takes a share of the remaining capacity as its quota, and
// counts again when it has used up that quota.
type inFlightQuotas struct {
	mu      sync.Mutex // guards byQueue
	byQueue lru.Unsynchronized[queue.SubscriptionID, quota]
}

func newInFlightQuotas() *inFlightQuotas {
	return &inFlightQuotas{byQueue: lru.NewUnsynchronized[queue.SubscriptionID, quota](maxQuotas, nil)}
}

type quota struct {
	messages  int
	fullUntil queue.Millis
}

// update applies edit to a queue's quota, and returns the result.
func (qs *inFlightQuotas) update(id queue.SubscriptionID, edit func(*quota)) quota {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	q, _ := qs.byQueue.Get(id)
	edit(&q)
	qs.byQueue.Add(id, q)
	return q
}

// claim is Consume.Claim, subject to the in-flight limit of the whole queue.
func (c *request) claim(req consume.ClaimRequest) (consume.Claimed, error) {
	if c.q.fifo() || len(c.q.m.Segments) < 2 {
		return c.Consume.Claim(c.x.ReadContext(), req)
	}
	id := c.q.sub.ID
	current := c.quotas.update(id, func(*quota) {})
	if current.messages <= 0 && c.Clock.Millis() >= current.fullUntil {
		st, err := c.Backlog.StatusOf(c.ctx, c.q.m, c.q.sub, backlog.StatusReads)
		if err != nil {
			return consume.Claimed{}, err
		}
		current.messages = (c.q.sub.MaxInFlight - int(st.InFlight) + assumedProcesses - 1) / assumedProcesses
		if current.messages <= 0 {
			current.fullUntil = c.Clock.Millis().Add(fullRecheck)
		}
		c.quotas.update(id, func(q *quota) { *q = current })
	}
	if current.messages <= 0 {
		if backoff.Sleep(c.ctx, min(req.Wait, fullRecheck)) != nil { // keeps long polls from spinning
			return consume.Claimed{}, c.ctx.Err()
		}
		return consume.Claimed{}, &queue.Error{Op: "claim", Kind: queue.KindThrottled, Code: queue.CodeTooManyInFlight}
	}
	claimed, err := c.Consume.Claim(c.x.ReadContext(), req)
	c.quotas.update(id, func(q *quota) {
		for i := range claimed.Deliveries {
			q.messages -= claimed.Deliveries[i].Count
		}
	})
	return claimed, err
}
