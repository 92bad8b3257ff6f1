package stacks

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/spillway-mq/spillway/internal/config/reconcile"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// claims are the claims of all resources, as seen while one event is handled. Callers must not modify a claim outside update.
type claims struct {
	store meta.Store
	ids   *queue.IDs

	mu  sync.Mutex
	all map[reconcile.Item]*claim
}

func (cs *claims) load(ctx context.Context) error {
	cs.all = make(map[reconcile.Item]*claim)
	query := record.DeclarationsRange()
	query.IncludeDamaged = true // an item without a claim is never removed
	for item, err := range meta.Items(ctx, cs.store, query) {
		if err != nil {
			return err
		}
		if stored, ok := item.Record.(*record.Progress); ok {
			c := decodeClaim(stored.After)
			cs.all[c.Item] = c
		}
	}
	return nil
}

// get returns an empty claim if the item has none.
func (cs *claims) get(item reconcile.Item) *claim {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	return cmp.Or(cs.all[item], &claim{Item: item})
}

// matching returns the claims of items, in no particular order.
func (cs *claims) matching(match func(*claim) bool) (found []*claim) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	for _, c := range cs.all {
		if c.isItem() && match(c) {
			found = append(found, c)
		}
	}
	return found
}

// ofKind returns the claims of a kind, which need not be that of an item.
func (cs *claims) ofKind(kind reconcile.Kind) []*claim {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	return filter(slices.Collect(maps.Values(cs.all)), func(c *claim) bool { return c.Kind == kind })
}

// withLayer returns the claims that have a matching layer.
func (cs *claims) withLayer(match func(*layer) bool) []*claim {
	return cs.matching(func(c *claim) bool { return slices.ContainsFunc(c.Layers, match) })
}

// overlapping returns the other claims whose items are made of the same records. A topic can be declared by a link or an earlier
// name. A queue or job queue is a topic and its subscription, and each of the three can have an entry.
func (cs *claims) overlapping(item reconcile.Item, topic queue.TopicID) []*claim {
	contains := func(q, sub reconcile.Item) bool {
		return sub.Kind == reconcile.Subscription && sub.Part == ownSubscription(q.Kind)
	}
	return cs.matching(func(c *claim) bool {
		sameTopic := c.Topic() == item.Topic() || topic != "" && slices.ContainsFunc(c.Layers, func(l *layer) bool { return l.TopicID == topic })
		return c.Item != item && sameTopic && (c.Part == item.Part && (c.Part == "" || c.Kind == item.Kind) || contains(c.Item, item) || contains(item, c.Item))
	})
}

// ownSubscription returns the name of the subscription that is a part of a queue or job queue, and "" for other kinds.
func ownSubscription(kind reconcile.Kind) string {
	return map[reconcile.Kind]string{reconcile.Queue: record.SQSSubscription, reconcile.JobQueue: wire.JobQueueSubscription}[kind]
}

// update changes a claim, and deletes it if it is empty. It writes nothing if the claim stays the same.
func (cs *claims) update(ctx context.Context, item reconcile.Item, edit func(*claim) error) error {
	key := record.DeclarationKey(string(item.Kind), item.Name, item.Part)
	stored, err := meta.UpdateWith(ctx, cs.store, cs.ids, key, func(old *record.Progress) (*record.Progress, []meta.Op, error) {
		c := decodeClaim(cmp.Or(old, new(record.Progress)).After)
		c.Item = item
		if err := edit(c); err != nil || len(c.Layers) == 0 && c.Leftover == nil && len(c.Retired) == 0 {
			return nil, nil, err
		}
		text := c.encode()
		if old != nil && old.After == text {
			return old, nil, nil
		}
		return &record.Progress{Name: key.SK, After: text}, nil, nil
	})
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if err == nil && stored == nil {
		delete(cs.all, item)
	} else if err == nil {
		cs.all[item] = decodeClaim(stored.After)
	}
	return err
}

// updateLayer changes the layer of a version, if the item has one.
func (cs *claims) updateLayer(ctx context.Context, item reconcile.Item, id string, edit func(*claim, *layer)) error {
	return cs.update(ctx, item, func(c *claim) error {
		if l := c.layerOf(id); l != nil {
			edit(c, l)
		}
		return nil
	})
}

// forEach calls f concurrently.
func forEach[T any](list []T, f func(T) error) error {
	return parallel.TryAtMost(reconcile.Concurrency, len(list), func(i int) error { return f(list[i]) })
}
