package overview

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// refresh is one run of store calls for a view. Its creator holds the cache's semaphore.
type refresh struct {
	Services
	cache *Cache
	view  *view

	// startedAt, startCalls and startSequence are the clock, Calls and the cache's sequence number at the start.
	startedAt     time.Time
	startCalls    int64
	startSequence uint64
	// err is the first error of a check.
	err error
	// shown is the buffer of snapshot.
	shown []shownTopic
}

// selector chooses the rows to check. s is nil for the row of a topic that shows no subscription.
type selector func(t *shownTopic, s *Subscription) bool

func allRows(*shownTopic, *Subscription) bool { return true }

func uncheckedRows(t *shownTopic, s *Subscription) bool { return t.checkOf(s).sequence == 0 }

func changedRows(t *shownTopic, s *Subscription) bool {
	return t.checkOf(s).sequence < t.changed || t.Name != t.listedName || t.lacksSubscriptions()
}

// checkOf returns the last check of a row.
func (t *shownTopic) checkOf(s *Subscription) *Check {
	if s == nil {
		return &t.Check
	}
	return &s.Check
}

// lacksSubscriptions reports whether the topic was last read for a view that had room for fewer of its subscriptions.
func (t *shownTopic) lacksSubscriptions() bool {
	return t.Err == nil && len(t.Subscriptions) < min(t.quota, t.SubscriptionCount)
}

// rows returns the topic's subscriptions, or a single nil if it shows none.
func (t *shownTopic) rows() []*Subscription {
	if len(t.Subscriptions) == 0 {
		return []*Subscription{nil}
	}
	return t.Subscriptions
}

// startRefresh begins a refresh. The context does not derive from a caller's: the result is shared, so it must neither
// depend on that caller's scope nor fail because that caller has disconnected.
func (c *Cache) startRefresh(v *view) (context.Context, context.CancelFunc, *refresh) {
	c.prune()
	r := &refresh{Services: c.services(), cache: c, view: v, startedAt: c.clock()}
	r.Topics.InvalidateAll() // these services are not told of changes
	r.startCalls, r.startSequence = r.Calls(), r.nextSequence()
	ctx, cancel := context.WithTimeout(context.Background(), refreshTimeout)
	return ctx, cancel, r
}

func (r *refresh) nextSequence() uint64 {
	r.cache.mu.Lock()
	defer r.cache.mu.Unlock()
	return r.cache.next()
}

// snapshot returns the current topics of the view. The result is valid until the next call.
func (r *refresh) snapshot() []shownTopic {
	r.cache.mu.Lock()
	defer r.cache.mu.Unlock()
	r.shown = r.view.snapshot(r.shown)
	return r.shown
}

// spent returns the fraction of a full budget that the refresh has used, in calls or in time, whichever is greater.
func (r *refresh) spent() float64 {
	l := &r.view.limits
	return max(float64(r.Calls()-r.startCalls)/float64(l.calls), r.cache.clock().Sub(r.startedAt).Seconds()/l.duration.Seconds())
}

// list updates the view's set of topics and their names. After an error the view keeps its earlier listing.
func (r *refresh) list(ctx context.Context) error {
	c, v := r.cache, r.view
	found, err := listTopics(ctx, r.Topics, v.scope, v.limits.topics)
	if err != nil && ctx.Err() != nil {
		err = timeoutError(err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	v.listErr = err
	if err != nil {
		return err
	}
	v.listing, v.listedAt, v.listedSequence = found, r.startedAt, r.startSequence
	for i, n := range v.names {
		if c.topics[n.id] == nil {
			c.topics[n.id] = &entry{Topic: &Topic{ID: n.id, Name: n.name}}
		}
		v.names[i].entry = c.topics[n.id]
	}
	return nil
}

// isDue reports whether a row may be checked: not twice in one refresh, and within the view's interval only after a
// change.
func (r *refresh) isDue(t *shownTopic, s *Subscription) bool {
	last, interval := t.checkOf(s), r.view.limits.interval
	if last.timedOut {
		interval = max(interval, timeoutBackoff)
	}
	return last.sequence < r.startSequence && (r.startedAt.Sub(last.AttemptedAt) >= interval || changedRows(t, s))
}

// run checks the selected rows that are due, least recently checked first, until spent reaches limit.
func (r *refresh) run(ctx context.Context, limit float64, selected selector) {
	exhausted := func() bool { return ctx.Err() != nil || r.spent() >= limit }
	if exhausted() {
		return
	}
	wanted := func(t *shownTopic, s *Subscription) bool { return selected(t, s) && r.isDue(t, s) }
	shown := r.snapshot()

	type candidate struct {
		topic    *shownTopic
		sequence uint64 // of its least recently checked row
	}
	var candidates []candidate
	for i := range shown {
		t, oldest := &shown[i], r.startSequence
		for _, s := range t.rows() {
			if wanted(t, s) {
				oldest = min(oldest, t.checkOf(s).sequence)
			}
		}
		if oldest < r.startSequence {
			candidates = append(candidates, candidate{t, oldest})
		}
	}
	slices.SortStableFunc(candidates, func(a, b candidate) int { return cmp.Compare(a.sequence, b.sequence) })
	for _, c := range candidates {
		r.checkTopic(ctx, *c.topic, wanted, exhausted)
		if exhausted() {
			return
		}
	}
}

func (r *refresh) store(e *entry, t *Topic) {
	r.cache.mu.Lock()
	defer r.cache.mu.Unlock()
	e.Topic = t
}

// unlist removes a topic from the view until a listing finds it again.
func (r *refresh) unlist(id queue.TopicID) {
	r.cache.mu.Lock()
	defer r.cache.mu.Unlock()
	r.view.names = slices.DeleteFunc(r.view.names, func(n listedName) bool { return n.id == id })
}
