package stacks

import (
	"context"
	"path"
	"slices"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/config/dependents"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/reconcile"
	"github.com/spillway-mq/spillway/internal/config/stacks/settings"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/snsapi"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// deleteAll deletes the items that belong to the released version. It adds a notice for each item that stays although the user
// may expect it to go.
func (op *operation) deleteAll(ctx context.Context, all []*releasedLayer, o releaseOptions) error {
	candidates := filter(all, func(r *releasedLayer) bool { return r.removed.configuresItem() && !r.isExclusive() })
	if o.rollback {
		markDiverted(all)
	}
	// Deleting a queue can free its dead-letter queue.
	kept, err := repeatWhileProgressing(candidates, func(r *releasedLayer) (done bool, err error) {
		if r.Kind != reconcile.SNSSubscription || r.keptBecause == "" { // each attempt waits for its messages
			r.keptBecause, err = op.deleteIfOwned(ctx, r, o)
		}
		return r.keptBecause == "", err
	})
	for _, r := range kept {
		op.noticef("kept the %s: %s", r.Item, r.keptBecause)
	}
	return err
}

func markDiverted(all []*releasedLayer) {
	created, destinations := make(map[reconcile.Item]bool), make(map[string]bool)
	for _, r := range all {
		created[r.Item] = r.removed.Created
	}
	for _, r := range all {
		if r.Kind == reconcile.Trigger && created[reconcile.Item{Kind: reconcile.Subscription, Name: r.Name, Part: r.Part}] {
			continue
		}
		for name, ch := range r.undo {
			destinations[settings.Destination(name, ch.After)] = true
		}
	}
	for _, r := range all {
		r.diverted = r.Part == "" && destinations[r.Topic()]
	}
}

// deleteIfOwned deletes an item that the resource has created, if no other version declares it.
func (op *operation) deleteIfOwned(ctx context.Context, r *releasedLayer, o releaseOptions) (keptBecause string, _ error) {
	deleteData := o.deleteData
	if !r.removed.Creator || slices.ContainsFunc(r.Layers, (*layer).usesItem) {
		if r.Kind == reconcile.Topic && deleteData { // it may have gone with its job queue
			if now, err := op.read(ctx, r.Item, ""); err != nil || !now.Exists {
				return "", err
			}
		}
		return r.whyNotOwned(deleteData), nil
	}
	isTopic := r.Part == "" && r.Kind != reconcile.Link
	if deleteData && isTopic {
		if err := op.removeRemains(ctx, r); err != nil && !queue.Is(err, queue.KindNotFound) {
			return "", err
		}
	}
	now, err := op.read(ctx, r.Item, "")
	if err != nil || !now.Exists || !r.removed.matchesTopic(now.TopicID()) || isTopic && now.Topic.Name != r.Topic() { // replaced, or renamed
		r.Leftover = nil
		if err != nil || r.Kind != reconcile.SNSSubscription {
			return "", err
		}
		// It delivers like a trigger, but the SNS API may not know the name that its topic has now.
		former, err := op.read(ctx, r.Item, r.removed.TopicID)
		if err != nil || !former.Exists {
			return "", err
		}
		return "it belongs to the topic " + former.Topic.Name + ", to which the declared name no longer leads; delete it there by hand", nil
	}
	switch r.Kind {
	case reconcile.Link: // it holds no messages
	case reconcile.SNSSubscription:
		ctx = snsapi.Removing(ctx, deleteData)
	default:
		if o.restored {
			return "the table was restored", nil
		}
		if !deleteData {
			return "DeleteData is not set", nil
		}
		if users, err := op.usersOf(ctx, r); err != nil || len(users) > 0 {
			return usedBy(users), err
		}
		if r.diverted {
			if t, err := op.client.GetTopic(ctx, r.Topic()); err != nil || t.Messages.Stored+t.Messages.Delayed > 0 {
				return "it has messages from a subscription or link that existed before", err
			}
		}
	}
	keptBecause, err = op.deleteItem(ctx, r.Item)
	if keptBecause == "" {
		r.Leftover = nil
	}
	return keptBecause, err
}

func (op *operation) deleteItem(ctx context.Context, item reconcile.Item) (keptBecause string, _ error) {
	return keptReason(reconcile.Remove(ctx, op.api, item))
}

// keptReason turns the error of a refused deletion into the reason why the item stays.
func keptReason(err error) (string, error) {
	switch exit.CodeOf(err) {
	case exit.OK, exit.NotFound:
		return "", nil
	case exit.Usage, exit.Conflict: // a retry would not help, and a failure would leave the stack half removed
		return exit.Line(err, ""), nil
	default:
		return "", err
	}
}

// removeRemains deletes the topic that an interrupted deletion, or an interrupted creation of a queue, has left.
func (op *operation) removeRemains(ctx context.Context, r *releasedLayer) error {
	t, err := op.client.GetTopic(ctx, r.Topic())
	if queue.Is(err, queue.KindNotFound) { // which is also true of a topic that is being deleted
		return op.client.DeleteTopicIfEmpty(ctx, r.Topic())
	} else if err != nil {
		return err
	}
	if r.Kind != reconcile.Queue || !r.interrupted || t.Config.Attributes[topics.OriginAttribute] != record.SQSSubscription {
		return nil
	}
	found, err := op.client.Dependents(ctx, r.Topic())
	if err != nil || len(found.Dependents) > 0 || t.Messages.Stored+t.Messages.Delayed > 0 {
		return err
	}
	return op.client.DeleteTopicIfEmpty(ctx, r.Topic())
}

// whyNotOwned explains why an item stays if the resource has created it, or has asked for deletion and is its last declarer.
func (r *releasedLayer) whyNotOwned(deleteData bool) string {
	var users []string
	for _, other := range filter(r.Layers, (*layer).usesItem) {
		if other.Owner.stack() == r.removed.Owner.stack() {
			return ""
		}
		users = append(users, "the resource "+string(other.Owner))
	}
	switch {
	case r.removed.Creator:
		return usedBy(sortedSet(users))
	case deleteData && len(users) == 0 && r.Part != record.SQSSubscription: // a queue brings its own
		return "it existed before this resource declared it"
	}
	return ""
}

// usersOf describes what would be lost with a topic, job queue, queue or SNS topic, or would break without it.
func (op *operation) usersOf(ctx context.Context, r *releasedLayer) (users []string, _ error) {
	names, overlapping := []string{r.Topic()}, op.claims.overlapping(r.Item, r.removed.TopicID)
	if r.Kind == reconcile.JobQueue {
		names = reconcile.JobQueueTopics(r.Name)
		overlapping = append(overlapping, op.claims.matching(func(c *claim) bool { return c.Part == "" && slices.Contains(names[1:], c.Topic()) })...)
	}
	for _, other := range overlapping {
		if slices.ContainsFunc(other.Layers, func(l *layer) bool { return l.usesItem() && l.ID != r.removed.ID }) {
			users = append(users, "the declaration of the "+other.String())
		}
	}
	slices.Sort(users)
	if r.Part != "" {
		return users, nil
	}
	for _, name := range names {
		found, err := op.client.Dependents(ctx, name)
		if name != r.Topic() && queue.Is(err, queue.KindNotFound) {
			continue
		} else if err != nil {
			return nil, err
		}
		if found.Incomplete {
			users = append(users, "topics that could not be read")
		}
		for _, d := range found.Dependents {
			switch isOwn := d.Name == ownSubscription(r.Kind); {
			case name == r.Topic() && isOwn && d.Kind == wire.DependentSubscription, name != r.Topic() && isOwn && d.Topic == r.Name:
			case name != r.Topic() && d.Topic == "":
				users = append(users, d.Kind+" "+path.Join(name, d.Name))
			default:
				users = append(users, d.Kind+" "+path.Join(d.Topic, d.Name))
			}
		}
	}
	return users, nil
}

// maxNamed limits the length of a list in a notice.
const maxNamed = 5

func usedBy(users []string) string {
	if len(users) == 0 {
		return ""
	}
	return "it is used by " + dependents.Abridge(users, maxNamed, ", ")
}
