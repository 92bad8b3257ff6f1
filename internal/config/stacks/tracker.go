package stacks

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/spillway-mq/spillway/internal/config/reconcile"
	"github.com/spillway-mq/spillway/internal/config/stacks/settings"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// tracker stores the layers of a version while it is applied. It implements reconcile.Tracker.
type tracker struct {
	*operation
	version  version
	deferred map[reconcile.Item]settings.Values
}

// Before implements reconcile.Tracker.
func (t *tracker) Before(ctx context.Context, e reconcile.Entry, creates bool) error {
	now, err := t.read(ctx, e.Item, "")
	if err != nil {
		return err
	}
	added := layer{
		version: t.version, Keys: e.Keys, Declared: sortedSet(settings.Names(e.Kind, slices.Concat(e.Keys, e.Settings)...)),
		TopicID: now.TopicID(), Created: creates, Creator: creates, Found: now.Values, Deferred: t.deferred[e.Item],
	}
	switch {
	case e.Existing:
		added.Role, added.Found = refers, nil
	case creates:
		if added.Found, err = t.defaults(ctx, e.Item); err != nil {
			return err
		}
		if now.Topic != nil && e.Kind == reconcile.Queue { // a rollback must restore a topic that only becomes a queue
			maps.Copy(added.Found, now.Values)
			topic := t.claims.get(reconcile.Item{Kind: reconcile.Topic, Name: e.Name}).layerOf(t.version.ID)
			added.Created = topic != nil && topic.Created
		}
		if now.Topic != nil && e.Kind == reconcile.JobQueue { // only its subscription is created, and its jobs are not the stack's
			maps.Copy(added.Found, now.Values)
			added.Created, added.Creator = false, false
		}
	}
	return t.claims.update(ctx, e.Item, func(c *claim) error {
		if c.Leftover != nil && (creates || c.Leftover.TopicID != added.TopicID) {
			c.Leftover = nil
		}
		if creates {
			c.Layers = filter(c.Layers, func(l *layer) bool { return !c.isExclusive() || l.Owner.stack() == t.who.stack() })
			for _, l := range c.Layers {
				l.Creator = l.Creator && l.Owner.stack() == t.who.stack()
			}
		}
		if c.layerOf(t.version.ID) == nil { // a repeated event must keep the values that the first one has found
			c.Layers = append(c.Layers, new(added))
		}
		return c.checkExclusive(t.who)
	})
}

// After implements reconcile.Tracker.
func (t *tracker) After(ctx context.Context, e reconcile.Entry) error {
	resets, err := t.resetLeftover(ctx, t.claims.get(e.Item))
	if err != nil {
		return err
	}
	now, err := t.read(ctx, e.Item, "")
	if err != nil {
		return err
	}
	return t.claims.updateLayer(ctx, e.Item, t.version.ID, func(c *claim, l *layer) {
		l.TopicID = cmp.Or(l.TopicID, now.TopicID())
		if l.Created && l.Found != nil && !c.isExclusive() {
			// Someone has deleted an item that earlier layers declare. A rollback keeps it, so it must keep their settings too.
			for _, lower := range c.Layers[:slices.Index(c.Layers, l)] {
				lower.TopicID = l.TopicID
				for _, name := range lower.Declared {
					l.Found[name] = cmp.Or(lower.Changes[name].After, l.Found[name])
				}
			}
		}
		maps.DeleteFunc(l.Deferred, func(name, _ string) bool { return resets[name] == now.Values[name] })
		c.complete(l, now)
	})
}

// Warn implements reconcile.Tracker.
func (t *tracker) Warn(item reconcile.Item, warning string) { t.noticef("%s: %s", item, warning) }

// resetLeftover gives leftover settings their previous values. The entry has already reset those that could contradict it,
// but it knows neither labels nor the deployment's defaults.
func (t *tracker) resetLeftover(ctx context.Context, c *claim) (settings.Values, error) {
	l := c.layerOf(t.version.ID)
	if !c.inheritsLeftover(l.version) || l.Found == nil {
		return settings.Values{}, nil
	}
	if c.Leftover.Created && c.Kind == reconcile.Subscription && c.Part != record.SQSSubscription {
		t.noticef("the %s is left from an earlier deployment, and keeps its position and ordering", c.Item)
	}
	now, err := t.read(ctx, c.Item, l.TopicID)
	if err != nil {
		return nil, err
	}
	resets := c.leftoverResets(l.version, l.Declared, l.Found)
	maps.DeleteFunc(resets, func(name, _ string) bool {
		_, later := t.laterDeclarer(c.Item, name, c.Leftover)
		return later != nil
	})
	if err := t.protectMessages(ctx, c.Item, now, resets, t.isRecent(c.Leftover.version) || len(l.Found.Shortened(resets)) == 0); err != nil {
		return nil, err
	}
	return resets, t.writeOrReport(ctx, c.Item, now, resets)
}

// recordUnwanted adds the layer of an item that the version drops or deletes.
func (t *tracker) recordUnwanted(ctx context.Context, item reconcile.Item, r role, deletedNow bool) error {
	now, err := t.read(ctx, item, "")
	if err != nil {
		return err
	}
	added := &layer{version: t.version, Role: r, TopicID: now.TopicID()}
	if deletedNow && settings.IsSingleValue(item.Kind) {
		added.setChange(string(item.Kind), change{Before: now.Values[string(item.Kind)]})
	}
	return t.claims.update(ctx, item, func(c *claim) error {
		if c.layerOf(t.version.ID) == nil {
			c.Layers = append(c.Layers, added)
		}
		return nil
	})
}
