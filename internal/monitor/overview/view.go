package overview

import (
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// view is the part of the cache that one kind of caller sees, with the budget of these callers.
type view struct {
	scope  record.Scope
	limits limits
	usedAt time.Time

	listing
	// listedAt and listedSequence tell when the last successful listing began. They are zero before the first.
	listedAt       time.Time
	listedSequence uint64
	// listErr is the error of the last listing.
	listErr error
	// shares is replaced and never modified, by the holder of the cache's semaphore.
	shares map[rowID]share

	// balance is the fraction of the budget that was left at refreshedAt. It is negative after an overrun.
	balance     float64
	refreshedAt time.Time

	// The cache's semaphore guards the fields below. auditedAt is when the last audit began.
	auditedAt time.Time
	// round is that of the last request. queued is set while the view waits for Cache.Run to continue it.
	round  round
	queued bool
}

// listing holds the topics of a scope.
type listing struct {
	// names has the topics, ordered by name.
	names []listedName
	// more means that the listing stopped at maxNames.
	more bool
	// pages is the number of pages that the names fill.
	pages int
}

type listedName struct {
	id    queue.TopicID
	name  string
	entry *entry
}

// available returns the fraction of the budget that a refresh may use now.
func (v *view) available(now time.Time) float64 {
	return min(1, v.balance+max(0, now.Sub(v.refreshedAt).Seconds())/v.limits.refill.Seconds())
}

// shownTopic is a topic as a view shows it: under its listed name, and with the subscriptions that fit the view's limit.
type shownTopic struct {
	*Topic
	listedName string
	// quota is how many subscriptions of the topic the view can show.
	quota   int
	changed uint64
	entry   *entry
}

// snapshot returns the topics of the view, ordered by name. It reuses buf, which may be nil. The caller holds Cache.mu.
func (v *view) snapshot(buf []shownTopic) []shownTopic {
	out, quota := slices.Grow(buf[:0], len(v.names)), v.limits.subscriptions
	for _, n := range v.names {
		e := n.entry
		t := shownTopic{e.Topic, n.name, quota, e.changed, e}
		if len(e.Subscriptions) > quota {
			t.Topic = e.withSubscriptions(quota)
		}
		out, quota = append(out, t), max(0, quota-e.SubscriptionCount)
	}
	return out
}

// listTopics lists the topics of a scope. It lists each prefix separately, so that neither its cost nor its result
// depends on the topics outside the scope.
func listTopics(ctx context.Context, service *topics.Service, scope record.Scope) (listing, error) {
	var out listing
	seen, read := make(map[queue.TopicID]bool), 0
	for _, pattern := range scope.Patterns() {
		for cursor, more := "", true; more; more = cursor != "" {
			out.more = read >= maxNames
			if out.more {
				return out, nil
			}
			names, next, err := service.ListMatching(ctx, pattern, cursor, min(queue.MaxPageSize, maxNames-read))
			if err != nil {
				return listing{}, err
			}
			cursor, read = next, read+len(names)
			out.pages = (read + queue.MaxPageSize - 1) / queue.MaxPageSize
			for _, n := range names {
				id := n.Topic
				if n.IsLink() {
					id = linkID(scope, n)
				}
				if id == "" || seen[id] { // a topic that is renamed between two pages may be in both
					continue
				}
				seen[id] = true
				out.names = append(out.names, listedName{id: id, name: n.Name})
			}
		}
	}
	return out, nil
}
