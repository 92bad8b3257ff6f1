package stacks

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/spillway-mq/spillway/internal/config/reconcile"
	"github.com/spillway-mq/spillway/internal/config/stacks/settings"
	"github.com/spillway-mq/spillway/pkg/queue"
)

type releaseOptions struct {
	// rollback is set if the version has failed, or may have.
	rollback, deleteData bool
	// restored is set if a restore of the table has brought the version back.
	restored bool
}

// releasedLayer is the work of release for one item.
type releasedLayer struct {
	// claim no longer has the layer. stored is the encoding that it had before.
	*claim
	stored  string
	removed *layer
	undo    changes
	// interrupted means that the entry may not have been applied completely.
	interrupted bool
	// diverted is set for a new topic to which the failed version has directed the messages of an existing item.
	diverted bool
	// keptBecause is the reason for a notice.
	keptBecause string
}

var errClaimChanged = errors.New("another resource has changed the claim")

// release undoes what only one version has declared, deletes what belongs to it, and removes its layers.
func (op *operation) release(ctx context.Context, id string, o releaseOptions) error {
	if err := op.retire(ctx, id); err != nil {
		return err
	}
	for {
		err := op.tryRelease(ctx, id, o)
		if !errors.Is(err, errClaimChanged) {
			return err
		}
		if err := op.claims.load(ctx); err != nil {
			return err
		}
	}
}

func (op *operation) tryRelease(ctx context.Context, id string, o releaseOptions) error {
	var all []*releasedLayer
	for _, c := range op.claims.withLayer(func(l *layer) bool { return l.ID == id }) {
		r := &releasedLayer{stored: c.encode()}
		r.claim = decodeClaim(r.stored)
		r.removed = r.layerOf(id)
		if r.removed.Found != nil {
			now, err := op.read(ctx, c.Item, r.removed.TopicID)
			if err != nil {
				return err
			}
			r.complete(r.removed, now)
			r.interrupted, r.removed.TopicID = true, cmp.Or(r.removed.TopicID, now.TopicID())
		}
		r.undo = r.release(r.removed, o.rollback)
		if err := op.handOver(ctx, r); err != nil {
			return err
		}
		if err := op.keepDraining(ctx, r); err != nil {
			return err
		}
		all = append(all, r)
	}
	if err := op.restoreAll(ctx, all, o); err != nil {
		return err
	}
	if err := op.deleteAll(ctx, all, o); err != nil {
		return err
	}
	return forEach(all, func(r *releasedLayer) error {
		if err := op.endPendingRetention(ctx, r); err != nil {
			return err
		}
		return op.claims.update(ctx, r.Item, func(c *claim) error {
			if c.encode() != r.stored {
				return errClaimChanged
			}
			*c = *r.claim
			return nil
		})
	})
}

// handOver does for the layers of overlapping items what claim.release does within one claim.
func (op *operation) handOver(ctx context.Context, r *releasedLayer) error {
	for name, ch := range r.undo {
		item, later := op.laterDeclarer(r.Item, name, r.removed)
		if later == nil {
			continue
		}
		delete(r.undo, name)
		err := op.claims.updateLayer(ctx, item, later.ID, func(_ *claim, l *layer) {
			l.setChange(name, change{Before: ch.Before, After: l.Changes[name].After})
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// restoreAll works in the opposite order of applying. An old forward may be refused until a new one or a link is undone.
func (op *operation) restoreAll(ctx context.Context, all []*releasedLayer, o releaseOptions) error {
	refused, err := repeatWhileProgressing(all, func(r *releasedLayer) (done bool, _ error) {
		err := op.restore(ctx, r, o, op.write)
		if isRefusal(err) {
			return false, nil
		}
		return true, err
	})
	if err != nil {
		return err
	}
	return forEach(refused, func(r *releasedLayer) error {
		if err := op.restore(ctx, r, o, op.writeOrReport); err != nil || !r.isExclusive() {
			return err
		}
		// The released trigger or schedule must not stay in its place. Its function may be about to be deleted.
		r.undo[string(r.Kind)] = change{After: r.undo[string(r.Kind)].After}
		return op.restore(ctx, r, o, op.writeOrReport)
	})
}

type writeFunc func(context.Context, reconcile.Item, settings.State, settings.Values) error

// restore gives an item its previous values, except for the settings that someone has changed since.
func (op *operation) restore(ctx context.Context, r *releasedLayer, o releaseOptions, write writeFunc) error {
	if len(r.undo) == 0 {
		return nil
	}
	// The settings of a topic that has lost the declared name stay, except in a rollback. Its triggers and schedules do not.
	var topic queue.TopicID
	if o.rollback || r.isExclusive() {
		topic = r.removed.TopicID
	}
	now, err := op.read(ctx, r.Item, topic)
	if err != nil || !r.removed.matchesTopic(now.TopicID()) || !now.Exists && r.Kind != reconcile.Queue && !settings.IsSingleValue(r.Kind) {
		return err
	}
	values := settings.Values{}
	for name, ch := range r.undo {
		// A trigger or schedule belongs to its stack even after a manual change.
		inForce := now.Values[name] == ch.After || r.isExclusive() && now.Exists && ch.After != ""
		if inForce && ch.Before != ch.After {
			values[name] = ch.Before
		}
	}
	recent := o.rollback && op.isRecent(r.removed.version)
	undeclared := slices.ContainsFunc(now.Values.Shortened(values), func(name string) bool {
		return first(r.Layers, func(l *layer) bool { return l.declares(name) && l.Changes[name].After == values[name] }) == nil
	})
	if !recent || undeclared && !r.removed.isPending() {
		if err := op.protectMessages(ctx, r.Item, now, values, recent); err != nil {
			return err
		}
	}
	if err := write(ctx, r.Item, now, values); err != nil || !r.isExclusive() || r.removed.isPending() {
		return err
	}
	op.reportRemaining(ctx, r, now, values)
	return nil
}

// reportRemaining adds a notice if the release of a trigger or schedule has left one. before is its state until then.
func (op *operation) reportRemaining(ctx context.Context, r *releasedLayer, before settings.State, written settings.Values) {
	switch value, changed := written[string(r.Kind)]; {
	case value != "":
		op.noticef("gave back the %s that existed before", r.Item)
	case changed && !r.removed.First && before.Topic.Via != "":
		op.reportStrays(ctx, r.Item, before)
	case !changed && before.Exists && len(r.current()) == 0 && r.undo[string(r.Kind)].Before == r.undo[string(r.Kind)].After:
		op.noticef("kept the %s: it existed before this resource declared it", r.Item)
	}
}

// removalOrder lists each kind before those that it can refer to.
func removalOrder() []reconcile.Kind {
	return []reconcile.Kind{
		reconcile.Trigger, reconcile.Schedule, reconcile.SNSSubscription, reconcile.Subscription, reconcile.Link,
		reconcile.Queue, reconcile.JobQueue, reconcile.Topic, reconcile.SNSTopic,
	}
}

// repeatWhileProgressing calls step in removalOrder, and again for the items that are not done, until none of those gets done.
func repeatWhileProgressing(items []*releasedLayer, step func(*releasedLayer) (done bool, _ error)) (rest []*releasedLayer, _ error) {
	var mu sync.Mutex
	for _, kind := range removalOrder() {
		err := forEach(filter(items, func(r *releasedLayer) bool { return r.Kind == kind }), func(r *releasedLayer) error {
			done, err := step(r)
			if err != nil {
				return fmt.Errorf("release the %s: %w", r.Item, err)
			}
			if !done {
				mu.Lock()
				defer mu.Unlock()
				rest = append(rest, r)
			}
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	if len(rest) == len(items) {
		return rest, nil
	}
	return repeatWhileProgressing(rest, step)
}

// pruneLeftovers checks some leftovers, and forgets those whose items are gone. A later event makes up for a failure.
func (op *operation) pruneLeftovers(ctx context.Context) {
	const maxChecked = 50
	unused := op.claims.matching(func(c *claim) bool { return len(c.Layers) == 0 && c.Leftover != nil })
	_ = forEach(unused[:min(len(unused), maxChecked)], func(c *claim) error {
		now, err := op.read(ctx, c.Item, "")
		if err != nil || now.Exists {
			return err
		}
		return op.claims.update(ctx, c.Item, func(c *claim) error {
			c.Leftover = nil
			return nil
		})
	})
}
