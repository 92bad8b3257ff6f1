package reconcile

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/server/dryrun"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/overlaymeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// deletionRecord binds the entries with "delete: true" for one item to the instance that the first of them has found.
//
// It is written before the deletion, so an interrupted deletion is resumed. It is never changed or removed: another server,
// or a rollback, can apply a file that still has the entry at any later time.
type deletionRecord struct {
	Item
	// Instance is zero if there was no such item.
	topics.Instance
}

// BindDeletions binds each entry with "delete: true" to its instance, and stores the bindings that are new. It returns the
// declarations without the entries whose name belongs to a later instance, and reports those to warn, which may be nil.
func (d Declarations) BindDeletions(ctx context.Context, records meta.Store, warn func(Item, string)) (bound Declarations, _ error) {
	for _, r := range d {
		if r.deletes == nil {
			bound = append(bound, r)
			continue
		}
		item := *r.deletes
		current, err := readInstance(ctx, records, item)
		if err != nil {
			return nil, r.locate(err)
		}
		target, err := bindDeletion(ctx, records, item, current)
		if err != nil {
			return nil, r.locate(fmt.Errorf("record the deletion of the %s: %w", item, err))
		}
		if current == target || current == (topics.Instance{}) {
			entry := *r // concurrent dry runs share r
			entry.target = &current
			bound = append(bound, &entry)
		} else if warn != nil && r.item() == item { // otherwise orderForwards has derived the entry from another
			warn(item, fmt.Sprintf("%s: delete: true is ignored, because the %s %s got its name after such an entry was first applied; "+
				"remove the entry, and if you want to delete this %[2]s too, %[4]s", r.Where(), r.kind, r.name, manualDeletion(item)))
		}
	}
	return bound, nil
}

// bindDeletionsThrough is BindDeletions with the records behind api.
func (d Declarations) bindDeletionsThrough(ctx context.Context, api http.Handler, warn func(Item, string)) (Declarations, error) {
	if !slices.ContainsFunc(d, func(r *resource) bool { return r.deletes != nil }) {
		return d, nil
	}
	stored, ok := api.(interface{ Records() meta.Store })
	if !ok {
		return nil, errors.New("delete: true needs an API that exposes its records")
	}
	return d.BindDeletions(ctx, stored.Records(), warn)
}

// bindDeletion returns the instance to which the item's deletion is bound. That is current, unless a binding exists.
func bindDeletion(ctx context.Context, records meta.Store, item Item, current topics.Instance) (topics.Instance, error) {
	text, _ := json.Marshal(deletionRecord{item, current}) // strings and numbers always encode
	key := item.deletionKey()
	stored, err := meta.UpdateWith(ctx, records, queue.NewIDs(nil), key, func(old *record.Progress) (*record.Progress, []meta.Op, error) {
		return cmp.Or(old, &record.Progress{Name: key.SK, After: string(text)}), nil, nil
	})
	return decodeDeletion(stored, err)
}

// decodeDeletion interprets the result of a read. A damaged record matches no instance, so it neither deletes anything nor
// stops a start.
func decodeDeletion(stored *record.Progress, err error) (topics.Instance, error) {
	var r deletionRecord
	if _, damaged := meta.AsDamaged(err); damaged || err == nil && json.Unmarshal([]byte(stored.After), &r) != nil {
		return topics.Instance{}, nil //nolint:nilerr // damage must not stop a start
	}
	return r.Instance, err
}

// RemoveBound is like Remove for an entry with "delete: true" that was bound earlier. The error is of KindNotFound if the bound
// instance is gone.
func RemoveBound(ctx context.Context, api http.Handler, records meta.Store, item Item) error {
	stored, _, err := meta.Fetch[*record.Progress](ctx, records, item.deletionKey())
	switch target, err := decodeDeletion(stored, err); {
	case queue.Is(err, queue.KindNotFound): // an earlier version has begun the deployment
		return Remove(ctx, api, item)
	case err != nil:
		return err
	case target == topics.Instance{}:
		return &queue.Error{Op: "delete", Subject: item.String(), Kind: queue.KindNotFound, Message: "it did not exist when the entry was first applied"}
	default:
		return Remove(topics.WithDeletionTarget(ctx, target), api, item)
	}
}

func (i Item) deletionKey() meta.Key { return record.DeletionEntryKey(string(i.Kind), i.Name, i.Part) }

// readInstance returns the instance that has the item's name now, or zero if there is none. It bypasses the server's caches.
func readInstance(ctx context.Context, records meta.Store, item Item) (found topics.Instance, err error) {
	defer func() {
		if queue.Is(err, queue.KindNotFound) {
			found, err = topics.Instance{}, nil
		}
	}()
	sys := dryrun.System(overlaymeta.New(records), dryrun.Options{})
	if item.Kind == Link {
		link, err := sys.Topics.ReadLink(ctx, item.Name)
		return topics.Instance{Created: link.Created}, err
	}
	m, err := sys.Catalog.Reload(ctx, item.Topic())
	if err != nil {
		return found, err
	}
	subscription := item.Part
	switch item.Kind {
	case Topic, SNSTopic:
		return topics.Instance{Topic: m.ID()}, nil
	case JobQueue:
		if m.Topic.JobQueueMark().Part == record.PartJobs {
			found.Topic = m.ID()
		}
		return found, nil
	case Schedule:
		schedule, _, err := meta.Fetch[*record.Schedule](ctx, records, record.ScheduleKey(m.ID(), item.Part))
		if err != nil {
			return found, err
		}
		return topics.Instance{Topic: m.ID(), Created: schedule.Created}, nil
	case Queue:
		subscription = record.SQSSubscription
	default:
	}
	switch sub := m.Subscriptions[subscription]; {
	case sub == nil:
		return found, m.DamagedSubscriptions[subscription]
	case item.Kind != Trigger:
		return topics.Instance{Topic: m.ID(), Subscription: sub.Created}, nil
	case sub.Trigger != nil:
		return topics.Instance{Topic: m.ID(), Subscription: sub.Created, Created: sub.Trigger.Created}, nil
	}
	return found, nil
}

// manualDeletion tells the operator how to delete an item without the file.
func manualDeletion(item Item) string {
	switch item.Kind {
	case Queue:
		return "call the SQS action DeleteQueue"
	case SNSTopic:
		return "call the SNS action DeleteTopic"
	case SNSSubscription:
		return "call the SNS action Unsubscribe"
	case JobQueue:
		return "run spillway topic delete for each of " + strings.Join(JobQueueTopics(item.Name), ", ")
	case Topic, Link:
		return fmt.Sprintf("run: spillway %s delete %s", item.Kind, item.Name)
	default:
		return fmt.Sprintf("run: spillway %s delete %s %s", item.Kind, item.Name, item.Part)
	}
}
