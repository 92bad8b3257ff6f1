package presence

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// List has the known consumers of a subscription.
type List struct {
	// Consumers are sorted with the most recently seen first. A trigger is last, and has no times.
	Consumers []Consumer
	// Unavailable is a sentence that says why the consumers are unknown, or empty.
	Unavailable string
}

// Consumer is an entry of a List.
type Consumer struct {
	record.Consumer
	Hash record.ConsumerHash
}

// NameOf returns the name that has a hash. It returns "" if no name or several names have it.
func (l List) NameOf(hash record.ConsumerHash) string {
	matches := func(c Consumer) bool { return c.Hash == hash }
	i := slices.IndexFunc(l.Consumers, matches)
	if i < 0 || slices.ContainsFunc(l.Consumers[i+1:], matches) {
		return ""
	}
	return l.Consumers[i].Name
}

// List reads a subscription's consumers from store, which the overview meters, and adds those that only this process has
// seen. It returns no error, because a status is useful without them.
//
// Names reveal hosts, addresses and the names of keys. They are hidden from a caller that reaches the topic only through a
// link, unless its prefixes cover the subscription's name.
func (t *Tracker) List(ctx context.Context, store meta.Store, m *catalog.Map, sub *record.Subscription) List {
	entries, unavailable := t.read(ctx, store, sub.ID)
	if sub.Policy().Dispatched {
		entries = append(entries, record.Consumer{Name: sub.Policy().DispatcherName()})
	}
	scope := catalog.ScopeOf(ctx)
	list := List{Unavailable: unavailable}
	for _, e := range entries {
		c := Consumer{Consumer: e, Hash: record.HashConsumer(e.Name)}
		if !scope.Covers(m.Name) && !scope.Covers(sub.Name) {
			c.Name = record.HiddenName
		}
		list.Consumers = append(list.Consumers, c)
	}
	return list
}

func (t *Tracker) read(ctx context.Context, store meta.Store, sub queue.SubscriptionID) (_ []record.Consumer, unavailable string) {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	// A concurrent flush moves entries from memory to the record. Reading in that order misses none.
	recent := t.unsaved(sub)
	stored, _, err := meta.Fetch[*record.Consumers](ctx, store, record.ConsumersKey(sub))
	if err != nil && !queue.Is(err, queue.KindNotFound) {
		return nil, "The list of consumers could not be read."
	}
	return merge(stored, recent, t.deps.Clock.Millis()), ""
}
