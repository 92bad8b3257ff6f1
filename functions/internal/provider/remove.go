package provider

import (
	"context"
	"fmt"
	"maps"
	"path"
	"slices"
	"sync"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/config/dependents"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/reconcile"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/snsapi"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// removalOrder lists each kind before those that it can refer to.
func removalOrder() []reconcile.Kind {
	return []reconcile.Kind{
		reconcile.Trigger, reconcile.Schedule, reconcile.SNSSubscription, reconcile.Subscription, reconcile.Link,
		reconcile.Queue, reconcile.Topic, reconcile.SNSTopic,
	}
}

// release removes the dropped items as far as they belong to the resource, and then forgets them. It returns a notice for
// each item that stays although the user may expect it to go.
func (p *Provider) release(ctx context.Context, claims *claims, dropped []claim, deleteData bool) (notices []string, _ error) {
	var mu sync.Mutex
	kept := make(map[reconcile.Item]string)
	for _, kind := range removalOrder() {
		pending := slices.DeleteFunc(slices.Clone(dropped), func(c claim) bool { return c.Kind != kind })
		// Deleting a queue can free its dead-letter queue, so repeat until nothing more can be removed.
		for before := 0; len(pending) != before; {
			before = len(pending)
			err := parallel.TryAtMost(reconcile.Concurrency, len(pending), func(i int) error {
				reason, err := p.remove(ctx, claims, pending[i], deleteData)
				if err != nil {
					return fmt.Errorf("remove the %s: %w", pending[i].Item, err)
				}
				mu.Lock()
				defer mu.Unlock()
				kept[pending[i].Item] = reason
				return nil
			})
			if err != nil {
				return nil, err
			}
			pending = slices.DeleteFunc(pending, func(c claim) bool { return kept[c.Item] == "" })
		}
	}
	for _, c := range dropped {
		if reason := kept[c.Item]; reason != "" {
			notices = append(notices, fmt.Sprintf("kept the %s: %s", c.Item, reason))
		}
		if err := p.restoreRetention(ctx, claims.who, c); err != nil {
			return nil, fmt.Errorf("restore the retention of the %s: %w", c.Item, err)
		}
		if err := claims.forget(ctx, c.Item); err != nil {
			return nil, err
		}
	}
	return notices, nil
}

// remove deletes an item if it belongs to the resource. keptBecause is the reason for a notice.
func (p *Provider) remove(ctx context.Context, claims *claims, c claim, deleteData bool) (keptBecause string, _ error) {
	if deleteData && c.Creator == claims.who && c.Part == "" && c.Kind != reconcile.Link {
		if err := p.removeRemains(ctx, c); err != nil && !queue.Is(err, queue.KindNotFound) {
			return "", err
		}
	}
	if own, err := p.owns(ctx, claims.who, c); !own {
		return c.whyNotOwned(claims.who, deleteData), err
	}
	switch c.Kind {
	case reconcile.Trigger, reconcile.Schedule, reconcile.Link: // they hold no messages
	case reconcile.SNSSubscription:
		ctx = snsapi.Removing(ctx, deleteData)
	default:
		if !deleteData {
			return "DeleteData is not set", nil
		}
		if users, err := p.usersOf(ctx, claims, c); err != nil || len(users) > 0 {
			return usedBy(users), err
		}
	}
	switch err := reconcile.Remove(ctx, p.api, c.Item); exit.CodeOf(err) {
	case exit.OK, exit.NotFound:
		return "", nil
	case exit.Usage, exit.Conflict: // a retry would not help, and a failure would leave the stack half removed
		return exit.Line(err, ""), nil
	default:
		return "", err
	}
}

// removeRemains deletes the topic that an interrupted deletion, or an interrupted creation of a queue, has left.
func (p *Provider) removeRemains(ctx context.Context, c claim) error {
	t, err := p.client.GetTopic(ctx, c.Topic())
	if queue.Is(err, queue.KindNotFound) { // which is also true of a topic that is being deleted
		return p.client.DeleteTopicIfEmpty(ctx, c.Topic())
	} else if err != nil {
		return err
	}
	if c.Kind != reconcile.Queue || c.TopicID != "" || t.Config.Attributes[topics.OriginAttribute] != record.SQSSubscription {
		return nil
	}
	found, err := p.client.Dependents(ctx, c.Topic())
	if err != nil || len(found.Dependents) > 0 || t.Messages.Stored+t.Messages.Delayed > 0 {
		return err
	}
	return p.client.DeleteTopicIfEmpty(ctx, c.Topic())
}

// owns reports whether the item is the resource's to remove: no other resource declares it, and it is still the one that
// the resource has created or taken over.
func (p *Provider) owns(ctx context.Context, who owner, c claim) (bool, error) {
	if len(c.Declarers) > 1 || c.Creator != who && !c.isExclusive() {
		return false, nil
	}
	if c.Kind == reconcile.Link {
		return true, nil
	}
	m, err := p.host.System.Catalog.Reload(ctx, c.Topic())
	switch {
	case queue.Is(err, queue.KindNotFound):
		return false, nil
	case err != nil:
		return false, err
	case c.TopicID != "" && c.TopicID != m.ID(), c.Part == "" && m.Name != c.Topic(): // replaced, or renamed
		return false, nil
	}
	// After a rollback to a version whose leader applies the triggers, that leader may have taken this one back already.
	sub := m.Subscriptions[c.Part]
	return c.Kind != reconcile.Trigger || sub != nil && sub.Trigger != nil && !sub.Trigger.Declared, nil
}

// whyNotOwned explains why an item stays if the resource has created it, or has asked for deletion and is its last declarer.
func (c claim) whyNotOwned(who owner, deleteData bool) string {
	var users []string
	for _, other := range slices.Sorted(maps.Keys(c.Declarers)) {
		if other.stack() != who.stack() {
			users = append(users, "the resource "+string(other))
		}
	}
	switch {
	case c.Creator == who:
		return usedBy(users)
	case deleteData && len(c.Declarers) == 1 && !c.isExclusive() && c.Part != record.SQSSubscription: // a queue brings its own
		return "it existed before this resource declared it"
	}
	return ""
}

// removableTriggers returns the dropped triggers that belong to the resource.
func (p *Provider) removableTriggers(ctx context.Context, who owner, dropped []claim) (triggers []reconcile.Item, _ error) {
	for _, c := range dropped {
		if c.Kind != reconcile.Trigger {
			continue
		}
		own, err := p.owns(ctx, who, c)
		if err != nil {
			return nil, err
		}
		if own {
			triggers = append(triggers, c.Item)
		}
	}
	return triggers, nil
}

// usersOf describes what would be lost with a topic, queue or SNS topic, or would break without it.
func (p *Provider) usersOf(ctx context.Context, claims *claims, c claim) (users []string, _ error) {
	users = claims.sharing(c.Item)
	if c.Part != "" {
		return users, nil
	}
	found, err := p.client.Dependents(ctx, c.Topic())
	if err != nil {
		return nil, err
	}
	if found.Incomplete {
		users = append(users, "topics that could not be read")
	}
	for _, d := range found.Dependents {
		if c.Kind != reconcile.Queue || d.Kind != wire.DependentSubscription || d.Name != record.SQSSubscription {
			users = append(users, d.Kind+" "+path.Join(d.Topic, d.Name))
		}
	}
	return users, nil
}

func usedBy(users []string) string {
	if len(users) == 0 {
		return ""
	}
	const maxNamed = 5
	return "it is used by " + dependents.Abridge(users, maxNamed, ", ")
}
