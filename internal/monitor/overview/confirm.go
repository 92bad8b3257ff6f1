package overview

import (
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/features/activity"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// isConfirmable reports whether a quiet topic that has just been checked can change only through a recorded write.
func (r *checker) isConfirmable(ctx context.Context, t *Topic, st *topics.Status) bool {
	if len(t.Groups) > 0 { // the index does not record their checkpoints or their deletion
		return false
	}
	config := &st.Topic.Config
	// Where calls are paid, the compactor does not record what retention drops.
	mayDrop := config.Compaction != "" || st.Archived > 0 || r.limits.paidCalls && config.Retention != record.Retention{}
	if t.Stored > 0 && mayDrop || t.retained > 0 && config.Retention.Age > 0 {
		return false
	}
	return r.Activity.Enabled() && t.AttemptedAt.After(st.Topic.Created.Add(activity.NewTopicTime).Time())
}

// needsCheck reports whether only a check can renew a topic's values. After a long pause, an entry of the index may have come
// and gone.
func (r *refresh) needsCheck(t *shownTopic) bool {
	return !t.quiet || !t.confirmable || r.startedAt.Sub(t.ReadAt) > activity.MaxReadInterval
}

// confirm renews the values of the selected quiet topics that are older than interval, if the activity index shows no write
// since their check. The others stop being quiet, which makes them due for a check.
func (r *refresh) confirm(ctx context.Context, selected selector, interval time.Duration) {
	interval = max(interval, min(r.limits.interval, maxCheckInterval))
	shown := r.snapshot()
	for i := range shown {
		t := &shown[i]
		due := !r.needsCheck(t) && t.sequence < r.round.sequence && !changedRows(t, nil) && r.round.at.Sub(t.ReadAt) >= interval
		if !due || !slices.ContainsFunc(t.rows(), func(s *Subscription) bool { return selected(t, s) }) {
			continue
		}
		if r.index == nil {
			var err error
			if r.index, err = r.Activity.Read(ctx); err != nil {
				r.firstError.Do(func() { r.err = err })
				return
			}
		}
		renewed := *t.entry.current(r.cache)
		renewed.quiet = renewed.quiet && r.index.ChangedUntil(t.ID, renewed.dependsOn()) <= queue.MillisOf(renewed.AttemptedAt)
		if renewed.quiet && renewed.sequence == t.sequence {
			renewed.renew(r.startedAt)
		}
		r.cache.store(t.entry, &renewed)
	}
}

// current returns the entry's values with all subscriptions, of which a view may show fewer.
func (e *entry) current(c *Cache) *Topic {
	c.mu.Lock()
	defer c.mu.Unlock()
	return e.Topic
}

// renew marks the values of a copy of a cached topic as current.
func (t *Topic) renew(now time.Time) {
	t.ReadAt = now
	t.Produced = t.Produced.idle(now)
	t.Subscriptions = slices.Clone(t.Subscriptions)
	for i, old := range t.Subscriptions {
		s := *old
		s.ReadAt = now
		s.Finished = s.Finished.idle(now)
		if s.Finished.isIdleLike(t.Produced) {
			s.Finished = t.Produced // share the memory
		}
		t.Subscriptions[i] = &s
	}
}

// audit checks the quiet topics that have gone longest without a check, about auditRows rows of them. That finds what the index
// does not record, such as a damaged cursor.
func (r *refresh) audit(ctx context.Context, limit float64) {
	if r.limits.paidCalls || !r.hasElapsed(r.view.auditedAt, r.view.confirmInterval()) {
		return
	}
	r.view.auditedAt = r.startedAt
	chosen, rows := make(map[queue.TopicID]bool), 0
	for _, c := range r.candidates(func(t *shownTopic, _ *Subscription) bool { return !r.needsCheck(t) }) {
		if rows >= auditRows {
			break
		}
		chosen[c.topic.ID] = true
		rows += len(c.topic.rows())
	}
	r.run(ctx, limit, func(t *shownTopic, _ *Subscription) bool { return chosen[t.ID] })
}
