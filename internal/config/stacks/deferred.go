package stacks

import (
	"cmp"
	"context"
	"fmt"
	"maps"

	"github.com/spillway-mq/spillway/internal/config/dependents"
	"github.com/spillway-mq/spillway/internal/config/reconcile"
	"github.com/spillway-mq/spillway/internal/config/stacks/settings"
	"github.com/spillway-mq/spillway/internal/server/dryrun"
	"github.com/spillway-mq/spillway/internal/store/meta/overlaymeta"
)

// deferRetention finds the topics, job queues and queues that would keep fewer messages. It removes their retention from the declarations,
// and returns it.
func (op *operation) deferRetention(ctx context.Context, declared reconcile.Declarations) (map[reconcile.Item]settings.Values, error) {
	preview := dryrun.System(overlaymeta.New(op.claims.store), op.dryRunOptions())
	if err := declared.Simulate(ctx, dryrun.API(preview)); err != nil {
		return nil, err
	}
	deferred := make(map[reconcile.Item]settings.Values)
	for _, e := range declared.Entries() {
		if e.Kind != reconcile.Topic && e.Kind != reconcile.JobQueue && e.Kind != reconcile.Queue || e.Existing {
			continue
		}
		now, err := op.read(ctx, e.Item, "")
		if err != nil {
			return nil, err
		}
		then, err := settings.Read(ctx, preview, e.Item, now.TopicID())
		if err != nil {
			return nil, err
		}
		if now.Topic != nil && len(now.Values.Shortened(then.Values)) > 0 {
			maps.DeleteFunc(then.Values, func(name, value string) bool { return !settings.IsRetention(name) || value == now.Values[name] })
			deferred[e.Item] = then.Values
			declared.OmitRetention(e.Item)
		}
	}
	return deferred, nil
}

// reportDeferred adds a notice with what is still in force although the version no longer wants it.
func (op *operation) reportDeferred(id, when string) {
	var waiting []string
	for _, c := range op.claims.withLayer(func(l *layer) bool { return l.ID == id }) {
		switch l := c.layerOf(id); {
		case len(l.Deferred) > 0:
			waiting = append(waiting, "the longer retention of the "+c.String())
		case !l.usesItem() && l.Changes == nil && len(c.Layers) > 1 && len(c.current()) == 0 && settings.IsSingleValue(c.Kind):
			waiting = append(waiting, "the "+c.String())
		}
	}
	if len(waiting) > 0 {
		op.noticef("to be removed %s: %s", when, dependents.Abridge(sortedSet(waiting), maxNamed, ", "))
	}
}

// applyDeferred does what a successful update has deferred. If another version is pending, it does only what that one wants too.
func (op *operation) applyDeferred(ctx context.Context, id, pending string) error {
	waiting := op.claims.withLayer(func(l *layer) bool { return l.ID == id && (l.Deferred != nil || !l.usesItem()) })
	for _, kind := range removalOrder() {
		err := forEach(filter(waiting, func(c *claim) bool { return c.Kind == kind }), func(c *claim) error {
			l, next := c.layerOf(id), c.layerOf(cmp.Or(pending, id))
			wanted := next != nil && next.Role == l.Role && maps.Equal(next.Deferred, l.Deferred)
			if wanted && l.Role != drops {
				if err := op.applyDeferredTo(ctx, c, l); err != nil {
					return fmt.Errorf("finish the update of the %s: %w", c.Item, err)
				}
			}
			return op.claims.updateLayer(ctx, c.Item, id, func(c *claim, l *layer) {
				for name, value := range l.Deferred {
					if wanted && l.declares(name) {
						l.setChange(name, l.Changes[name].to(value))
					}
				}
				if next := c.layerOf(pending); wanted && pending != "" && next != nil { // it has nothing left to defer or undo
					for name, value := range next.Deferred {
						next.setChange(name, change{Before: value, After: value})
					}
					next.Deferred = nil
				}
				l.Deferred = nil
				if !l.usesItem() {
					c.Layers = filter(c.Layers, func(other *layer) bool { return other != l })
				}
			})
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func (op *operation) applyDeferredTo(ctx context.Context, c *claim, l *layer) error {
	now, err := op.read(ctx, c.Item, l.TopicID)
	if err != nil || !now.Exists {
		return err
	}
	if l.Role != deletes {
		return op.writeOrReport(ctx, c.Item, now, l.Deferred)
	}
	if other := first(c.current(), func(other *layer) bool { return other.Owner.stack() == op.who.stack() && other.At >= l.At }); other != nil {
		op.noticef("kept the %s: the resource %s declares it", c.Item, other.Owner)
		return nil
	}
	if now, err = op.read(ctx, c.Item, ""); err != nil || now.TopicID() != l.TopicID { // renamed, or created since
		return err
	}
	reason, err := keptReason(reconcile.RemoveBound(ctx, op.api, op.claims.store, c.Item))
	if reason != "" {
		op.noticef("kept the %s: %s", c.Item, reason)
	}
	return err
}
