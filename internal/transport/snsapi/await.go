package snsapi

import (
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// In test mode a publish waits until its messages are in the subscribed queues, as tests that were written for an emulator
// expect. The dispatchers deliver them as usual.
const (
	awaitTimeout = 5 * time.Second
	// awaitFailingTimeout applies to a subscription whose deliveries fail. It is enough for one that has just been repaired.
	awaitFailingTimeout            = 250 * time.Millisecond
	firstAwaitPause, maxAwaitPause = 50 * time.Microsecond, 10 * time.Millisecond
)

// awaitQueues waits until each subscribed queue has the published messages, or its subscription has filtered, dropped or
// dead-lettered them. It does not wait for paused subscriptions, URLs or functions. The messages are stored, so the
// request succeeds in any case, with a warning if some have not arrived.
func (c *request) awaitQueues(runs []produce.Run) {
	ends := make(map[queue.SegmentID]queue.Offset)
	for _, run := range runs {
		if run.Err == nil {
			ends[run.ID.Segment] = max(ends[run.ID.Segment], run.ID.Offset+queue.Offset(run.Count))
		}
	}
	m, err := c.Catalog.Open(c.ctx, c.at.topic) // again, because a split may have added the messages' segment
	if err != nil {
		return // the topic has been deleted
	}
	start := time.Now()
	var left []remainder
	for _, sub := range m.Triggered() {
		if sub.Trigger.SNS.Protocol != "sqs" {
			continue
		}
		if n := c.awaitQueue(sub, ends, start); n > 0 {
			left = append(left, remainder{sub, n})
		}
	}
	c.warn("returning before the published messages are in their queue", m, left)
}

// awaitQueue waits for one subscription, and returns how many messages it still has when the time is up.
func (c *request) awaitQueue(sub *record.Subscription, ends map[queue.SegmentID]queue.Offset, start time.Time) uint64 {
	for pause := firstAwaitPause; ; pause = min(2*pause, maxAwaitPause) {
		m, err := c.Catalog.Open(c.ctx, c.at.topic)
		if err != nil {
			return 0
		}
		current := m.Subscriptions[sub.Name]
		if current == nil || current.ID != sub.ID || current.Trigger == nil || current.Paused || m.Topic.Paused {
			return 0
		}
		status, err := c.Backlog.StatusOf(c.ctx, m, current, drainReads)
		if err != nil {
			return 0
		}
		var left uint64
		for _, seg := range status.Segments {
			if seg.Committed < ends[seg.Segment] {
				left += seg.Ready + seg.InFlight + seg.Delayed
			}
		}
		waited := time.Since(start)
		if left == 0 || waited >= awaitTimeout || waited >= awaitFailingTimeout && (status.Delayed > 0 || c.isFailing(m, current)) {
			return left
		}
		select {
		case <-time.After(pause):
		case <-c.DispatchersStopped:
			return 0
		case <-c.ctx.Done():
			return 0
		}
	}
}

func (c *request) isFailing(m *catalog.Map, sub *record.Subscription) bool {
	t, err := c.Triggers.Describe(c.ctx, m, sub)
	return err != nil || !makesProgress(&t.Health)
}
