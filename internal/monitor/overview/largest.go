package overview

import (
	"cmp"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// TopicSize describes the space that a topic takes.
type TopicSize struct {
	Name string
	// Bytes includes DelayedBytes. Both are lower bounds if Partial is set.
	Bytes, DelayedBytes uint64
	Partial             bool
	// Finished means that the topic has subscriptions, and that they have finished all of its messages.
	Finished bool
	// KeepsConsumed is the topic's retention.consumed.
	KeepsConsumed time.Duration
}

// Largest returns up to n topics of a scope that store the most bytes, largest first. It makes no store call, and knows
// only the topics that Page has checked.
func (c *Cache) Largest(scope record.Scope, n int) (largest []TopicSize) {
	v := c.viewOf(viewKey{scope: scope}, pageLimits(c.paidCalls))
	c.mu.Lock()
	shown := v.snapshot(nil)
	c.mu.Unlock()
	shown = slices.DeleteFunc(shown, func(t shownTopic) bool { return t.totalBytes() == 0 })
	slices.SortStableFunc(shown, func(a, b shownTopic) int { return cmp.Compare(b.totalBytes(), a.totalBytes()) })
	for _, t := range shown[:min(n, len(shown))] {
		largest = append(largest, TopicSize{
			Name: t.listedName, Bytes: t.totalBytes(), DelayedBytes: t.delayedBytes, Partial: t.moreDelayed,
			Finished: t.allFinished(), KeepsConsumed: t.keepsConsumed,
		})
	}
	return largest
}

func (t *Topic) totalBytes() uint64 { return t.Bytes + t.delayedBytes }

// allFinished reports whether the topic's last check found every message finished. An operator may purge the topic
// because of that, so the values of an earlier check do not count.
func (t *Topic) allFinished() bool {
	allKnown := len(t.Subscriptions) == t.SubscriptionCount && !t.hasDamagedSubscriptions && !t.moreDelayed
	if !allKnown || t.SubscriptionCount == 0 || t.Delayed > 0 {
		return false
	}
	return !slices.ContainsFunc(t.Subscriptions, func(s *Subscription) bool { return !s.drained || s.Err != nil || s.sequence != t.sequence })
}
