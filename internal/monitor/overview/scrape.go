package overview

import (
	"cmp"
	"context"
	"slices"
	"time"
)

// Scrape is what /metrics exports.
type Scrape struct {
	// Topics has the topics and subscriptions that get series: those of every topic that has had a message, a backlog or a
	// problem within activeFor, and the first 1,000 topics by name with 2,000 of their subscriptions.
	Topics []*Topic
	// OmittedTopics counts the other topics, and OmittedSubscriptions the other subscriptions of Topics.
	OmittedTopics, OmittedSubscriptions int
	// Failed counts the topics whose last check failed, at least for one subscription.
	Failed int
	// Unwatched counts the topics that have not been read completely within watchedWithin. Topics that may be missing from
	// the listing count as one.
	Unwatched int
	// Age is that of the stalest values.
	Age time.Duration
	// OldestClaimable is how long the oldest message that a claim could take had been visible at the check of its subscription.
	OldestClaimable time.Duration
	// Unbounded counts the non-empty topics that nothing limits, and UnboundedBytes what they store.
	Unbounded      int
	UnboundedBytes uint64
}

// Scrape refreshes the topics that are due, as far as a full budget allows, and leaves the rest to Run. The result is nil
// until a listing has succeeded. An error is the first failure of the refresh; the result is valid nevertheless.
func (c *Cache) Scrape(ctx context.Context) (_ *Scrape, err error) {
	v := c.viewOf(viewKey{metrics: true}, scrapeLimits(c.paidCalls))
	if c.acquire(ctx) {
		err = c.refreshForScrape(v)
	}
	c.mu.Lock()
	shown, listed, listedAt, more := v.snapshot(nil), v.listedSequence != 0, v.listedAt, v.more
	c.mu.Unlock()
	if !listed {
		return nil, err
	}

	now, out, room := c.clock(), &Scrape{}, quietSubscriptionSeries
	if more || now.Sub(listedAt) > watchedWithin {
		out.Unwatched++
	}
	for i := range shown {
		t := &shown[i]
		out.count(t, now)
		active := t.needsAttention() || now.Sub(t.activeAt.Time()) < activeFor
		switch {
		case t.ReadAt.IsZero(), !active && i >= quietTopicSeries:
			out.OmittedTopics++
		case active:
			out.export(t, len(t.Subscriptions))
		default:
			out.export(t, min(room, len(t.Subscriptions)))
		}
		room = max(0, room-t.SubscriptionCount)
	}
	return out, err
}

// count adds a topic to the totals, which do not depend on whether it has series.
func (s *Scrape) count(t *shownTopic, now time.Time) {
	failed, watched := t.Err != nil, len(t.Subscriptions) == t.SubscriptionCount && !t.hasDamagedSubscriptions
	for _, row := range t.rows() {
		check := t.checkOf(row)
		failed = failed || check.Err != nil
		watched = watched && now.Sub(check.ReadAt) <= watchedWithin
		if row != nil && row.oldestClaimable != 0 {
			s.OldestClaimable = max(s.OldestClaimable, row.ReadAt.Sub(row.oldestClaimable.Time()))
		}
		if !check.ReadAt.IsZero() {
			s.Age = max(s.Age, now.Sub(check.ReadAt))
		}
	}
	if failed {
		s.Failed++
	}
	if !watched {
		s.Unwatched++
	}
	if t.unbounded && t.Bytes > 0 {
		s.Unbounded++
		s.UnboundedBytes += t.Bytes
	}
}

// export adds a topic with those of its first n subscriptions that have been read.
func (s *Scrape) export(shown *shownTopic, n int) {
	t := shown.withSubscriptions(n)
	t.Name = shown.listedName
	t.Subscriptions = slices.DeleteFunc(t.Subscriptions, func(sub *Subscription) bool { return sub.ReadAt.IsZero() })
	s.Topics = append(s.Topics, t)
	s.OmittedSubscriptions += t.SubscriptionCount - len(t.Subscriptions)
}

func (c *Cache) refreshForScrape(v *view) error {
	defer c.release()
	ctx, end, r := c.startRefresh(context.Background(), v)
	defer end()
	err := r.listIfDue(ctx, 0)
	if err == nil {
		r.audit(ctx, r.spent()+minBalance)
		r.sweep(ctx)
	}
	return cmp.Or(err, r.err)
}
