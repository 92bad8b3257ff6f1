package stacks

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/config/reconcile"
	"github.com/spillway-mq/spillway/internal/config/stacks/settings"
)

// A declared name leads to another topic once its link is switched, or its topic is renamed and the name is used again. What was
// declared before stays with the former topic, which its layer identifies.

// keepDraining keeps the trigger of a former topic, which may still have messages, if the stack has declared it again for the new one. The
// trigger gets the new target, because the old function may be about to be deleted, and a layer under its topic's own name.
func (op *operation) keepDraining(ctx context.Context, r *releasedLayer) error {
	name := string(reconcile.Trigger)
	undo, ok := r.undo[name]
	successor := first(r.Layers, func(l *layer) bool {
		return l.configuresItem() && !l.isPending() && l.At >= r.removed.At && l.Owner.stack() == r.removed.Owner.stack() && !l.matchesTopic(r.removed.TopicID)
	})
	if !ok || undo.Before != "" || r.removed.isPending() || successor == nil || successor.Found != nil {
		return nil
	}
	now, err := op.read(ctx, r.Item, r.removed.TopicID)
	if err != nil || !now.Exists {
		return err
	}
	former := reconcile.Item{Kind: r.Kind, Name: now.Topic.Name, Part: r.Part}
	if len(op.claims.get(former).Layers) > 0 {
		return nil
	}
	value := successor.Changes[name].After
	if err := op.write(ctx, r.Item, now, settings.Values{name: value}); isRefusal(err) {
		op.noticef("removed the %s, which was declared as %s before that name led to another topic; its messages are no longer delivered", former, r.Item)
		return nil
	} else if err != nil {
		return err
	}
	op.noticef("kept the %s for the messages of the topic to which %s led before; the next update or the removal of this resource removes it", former, r.Name)
	delete(r.undo, name)
	return op.claims.update(ctx, former, func(c *claim) error {
		kept := *successor
		kept.TopicID, kept.Changes = r.removed.TopicID, changes{name: {After: value}}
		c.Layers = append(c.Layers, &kept)
		return nil
	})
}

// strayTimeout limits the search of reportStrays, which reads every topic.
const strayTimeout = time.Minute

// reportStrays names the undeclared copies of a removed trigger or schedule in other topics. Earlier programs forgot those of a
// link's former topics at the next update, and a person may have made them too, so they are not removed.
func (op *operation) reportStrays(ctx context.Context, removed reconcile.Item, now settings.State) {
	strays, err := op.findStrays(ctx, removed, now.Values[string(removed.Kind)])
	if err != nil {
		op.noticef("could not check whether earlier targets of the link %s still have the %s", removed.Name, removed)
	}
	if len(strays) > 0 {
		op.noticef("%s: no stack declares them, but they equal the removed %s; delete them by hand if the link led there before", listed("kept ", strays), removed)
	}
}

func (op *operation) findStrays(ctx context.Context, removed reconcile.Item, value string) (strays []reconcile.Item, _ error) {
	ctx, cancel := context.WithTimeout(ctx, strayTimeout)
	defer cancel()
	var candidates []reconcile.Item
	for topic, err := range op.client.ListTopics(ctx, "") {
		if err != nil {
			return nil, err
		}
		if topic.Link == nil {
			candidates = append(candidates, reconcile.Item{Kind: removed.Kind, Name: topic.Name, Part: removed.Part})
		}
	}
	var mu sync.Mutex
	err := forEach(candidates, func(item reconcile.Item) error {
		found, err := op.read(ctx, item, "")
		if err != nil || found.Values[string(item.Kind)] != value {
			return err
		}
		declares := func(c *claim) bool {
			return first(c.Layers, func(l *layer) bool { return l.TopicID == found.TopicID() }) != nil
		}
		if !slices.ContainsFunc(append(op.claims.overlapping(item, found.TopicID()), op.claims.get(item)), declares) {
			mu.Lock()
			defer mu.Unlock()
			strays = append(strays, item)
		}
		return nil
	})
	return strays, err
}
