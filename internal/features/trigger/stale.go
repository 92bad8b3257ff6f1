package trigger

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A dispatcher holds messages between their claim and their call: prefetched, in a batch window, or behind another
// batch. They may be purged or expire meanwhile, so they are validated again when their call starts.

// expiryMargin is how long before its first message expires a batch window closes.
const expiryMargin = time.Second

// topicChanges counts this process's writes to the records of topics that have a dispatcher here. A write is counted
// before it returns, and so before the response to a purge, seek, pause or deletion. Safe for concurrent use.
type topicChanges struct {
	mu       sync.Mutex // guards counters and their users
	counters map[string]*changeCounter
}

type changeCounter struct {
	atomic.Uint64
	users int
	// known is a recent map of the topic, or nil.
	known atomic.Pointer[catalog.Map]
}

// watch counts the changes of a topic until stop is called.
func (c *topicChanges) watch(topic queue.TopicID) (_ *changeCounter, stop func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	pk := record.TopicPK(topic)
	counter := c.counters[pk]
	if counter == nil {
		counter = &changeCounter{}
		c.counters[pk] = counter
	}
	counter.users++
	return counter, func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		counter.users--
		if counter.users == 0 {
			delete(c.counters, pk)
		}
	}
}

// record counts an op if it writes a topic or a subscription. The outcome does not matter, because a failed write may
// have taken effect. A subscription's note of drained segments does not count: each subscription writes one after a split,
// and the topic would be read once for each.
func (c *topicChanges) record(op meta.Op) {
	var kind meta.Kind
	switch op := op.(type) {
	case meta.Put:
		kind = op.Record.Kind()
	case meta.Delete:
		kind = op.Kind
	}
	if kind != meta.KindTopic && kind != meta.KindSubscription {
		return
	}
	counter := c.counterOf(op.Target().PK)
	if counter == nil {
		return
	}
	if m := counter.known.Load(); m == nil || !m.OnlyMarksDrained(op) {
		counter.Add(1)
	}
}

// counterOf returns the counter of the topic with the given partition key, or nil if nobody watches it.
func (c *topicChanges) counterOf(pk string) *changeCounter {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.counters[pk]
}

// OnRemoteChange makes the dispatchers of a topic that another process has changed read it again before their next call.
func (w *Waker) OnRemoteChange(topic queue.TopicID) {
	if counter := w.changes.counterOf(record.TopicPK(topic)); counter != nil {
		counter.Add(1)
	}
}

// isGone reports whether a message has expired, or was truncated or purged since it was claimed.
func (c *caller) isGone(m *Message, now queue.Millis) bool {
	start := max(c.view.m.Topic.Start.At(m.ID.Segment, m.ClaimedFrom.Epoch).Offset, c.view.sub.Cut[m.ID.Segment])
	if head := c.heads.bySegment[m.ID.Segment]; head != nil { // retention by size raises only the head's start
		start = max(start, head.Start)
	}
	expiry := c.view.expiry(*m)
	return m.ID.Offset < start || expiry != 0 && expiry <= now
}

// dropStale releases the messages of a job that must no longer be delivered, and reports whether any are left. The next
// claim discards and counts them like any others. They stay hidden briefly, in case that claim uses an older head.
func (c *caller) dropStale(ctx context.Context, j *job, now queue.Millis) bool {
	if j.subscription != c.view.sub.ID || c.view.sub.Seek != nil { // a seek or purge may have missed the claims
		c.settler.undo(ctx, j)
		j.messages = nil
	}
	var gone []queue.Receipt
	j.messages = slices.DeleteFunc(j.messages, func(m Message) bool {
		isGone := c.isGone(&m, now) || slices.Contains(j.cancelled, m.ID)
		if isGone {
			gone = appendReceipt(gone, m.Receipt)
		}
		return isGone
	})
	hidden := &consume.ReleaseOptions{Uncounted: true, HasDelay: true, Delay: recheckInterval}
	c.settler.settle(ctx, settlement{receipts: gone, opts: hidden, expires: j.heldUntil})
	if len(j.messages) == 0 {
		c.jobs.remove(j)
	}
	return len(j.messages) > 0
}

// staleCheck returns the Batch.Stale function for the messages. That function is safe to call outside the dispatcher's
// loop.
func (c *caller) staleCheck(messages []Message) func() bool {
	changes, seen, expiry := c.view.topic.pinned.changes, c.view.topic.changesSeen, c.view.expiry(messages...)
	return func() bool { return changes.Load() != seen || expiry != 0 && c.service.Clock.Millis() >= expiry }
}
