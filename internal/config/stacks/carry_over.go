package stacks

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/reconcile"
	"github.com/spillway-mq/spillway/internal/config/stacks/settings"
	"github.com/spillway-mq/spillway/internal/server/dryrun"
	"github.com/spillway-mq/spillway/internal/store/meta/overlaymeta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// CarryOverReport has sorted sentences for users. They name settings, but not their values.
type CarryOverReport struct {
	// Changes are those that this call has made, such as "deleted the trigger orders/billing".
	Changes []string
	// Notices say where the restored table differs from the declarations, and why.
	Notices []string
}

// CarryOver gives a restored table the declarations that are in force in the table that it replaces, and the provider's records of
// them. CloudFormation knows nothing of a restore, so it would not apply them again.
//
// It changes only what a deployment has changed since the restored time. It only reads from. It deletes no messages: a topic, queue
// or subscription that a stack has deleted stays, and so does a longer retention. It can be repeated after any failure, and the
// report then has the changes before the failure. Do not call it once the provider uses the restored table, because it would
// undo the deployments since then.
//
// to needs a profile of AWS, so that the leader learns of new triggers and schedules. For a dry run, give it an overlaymeta.Store.
func CarryOver(ctx context.Context, from dryrun.Records, to *system.System) (CarryOverReport, error) {
	source := overlaymeta.New(from)
	c := &carrier{
		operation: New(Deps{System: to, Logger: slog.New(slog.DiscardHandler)}).newOperation(Event{}),
		source:    dryrun.System(source, dryrun.Options{}), sourceClaims: &claims{store: source}, creating: make(map[reconcile.Item]bool),
	}
	err := c.run(ctx)
	return CarryOverReport{Changes: sortedSet(c.changes), Notices: sortedSet(c.notices)}, err
}

// carrier is one call of CarryOver. Its operation works on the restored table.
type carrier struct {
	*operation
	source       *system.System
	sourceClaims *claims
	// creating has the items whose destinations are being created.
	creating map[reconcile.Item]bool
	changes  []string
}

func (c *carrier) changef(format string, args ...any) {
	c.changes = append(c.changes, fmt.Sprintf(format, args...))
}

// run stores the claims last, because their differences tell a repeated call what is left to do.
func (c *carrier) run(ctx context.Context) error {
	if err := c.sourceClaims.load(ctx); err != nil {
		return fmt.Errorf("read the declarations of the old table: %w", err)
	}
	if err := c.claims.load(ctx); err != nil {
		return fmt.Errorf("read the declarations of the restored table: %w", err)
	}
	items := c.changedItems()
	var updates []*itemUpdate
	for _, item := range items {
		planned, err := c.plan(ctx, item)
		if err == nil && item.Kind == reconcile.Link { // it decides which topic the later items belong to
			err = c.applyAll(ctx, planned)
			planned = nil
		}
		if err != nil {
			return fmt.Errorf("carry over the %s: %w", item, err)
		}
		updates = append(updates, planned...)
	}
	if err := c.applyAll(ctx, updates); err != nil {
		return err
	}
	return forEach(items, func(item reconcile.Item) error {
		translated, err := c.translate(ctx, c.sourceClaims.get(item))
		if err != nil {
			return fmt.Errorf("record the declaration of the %s: %w", item, err)
		}
		return c.claims.update(ctx, item, func(stored *claim) error {
			*stored = *translated
			return nil
		})
	})
}

// changedItems returns the items whose claims differ between the tables, each after those that it can belong to.
func (c *carrier) changedItems() []reconcile.Item {
	all := maps.Clone(c.claims.all)
	maps.Copy(all, c.sourceClaims.all)
	items := filter(slices.Collect(maps.Keys(all)), func(item reconcile.Item) bool {
		return item.Kind != "" && c.claims.get(item).encode() != c.sourceClaims.get(item).encode() // an invalid claim has no kind
	})
	order := []reconcile.Kind{
		reconcile.Link, reconcile.SNSTopic, reconcile.JobQueue, reconcile.Topic, reconcile.Queue, reconcile.Subscription,
		reconcile.SNSSubscription, reconcile.Schedule, reconcile.Trigger,
	}
	slices.SortFunc(items, func(a, b reconcile.Item) int {
		return cmp.Or(cmp.Compare(slices.Index(order, a.Kind), slices.Index(order, b.Kind)), cmp.Compare(a.String(), b.String()))
	})
	return items
}

// itemUpdate has the values to give an item of one topic in the restored table.
type itemUpdate struct {
	reconcile.Item
	topic  queue.TopicID
	values settings.Values
	// declaredAt orders the updates of overlapping items. It is 0 if the item is no longer declared.
	declaredAt queue.Millis
}

// plan creates a declared item that the restored table lacks, and returns its updates. There can be several, because the layers
// of a claim belong to different topics after a link was switched.
func (c *carrier) plan(ctx context.Context, item reconcile.Item) (updates []*itemUpdate, _ error) {
	current, restored := c.sourceClaims.get(item), c.claims.get(item)
	if !current.isItem() {
		return nil, nil
	}
	for _, l := range filter(current.Layers, (*layer).usesItem) {
		if err := c.createMissing(ctx, item, l.TopicID); err != nil {
			return nil, err
		}
	}
	translated, err := c.translate(ctx, current)
	if err != nil {
		return nil, err
	}
	sourceTopics := make(map[queue.TopicID]queue.TopicID)
	for _, l := range restored.Layers {
		sourceTopics[l.TopicID] = l.TopicID
	}
	for i, l := range translated.Layers {
		sourceTopics[l.TopicID] = current.Layers[i].TopicID
	}
	for _, topic := range slices.Sorted(maps.Keys(sourceTopics)) {
		live, err := settings.Read(ctx, c.source, item, sourceTopics[topic])
		if err != nil {
			return nil, err
		}
		onTopic := func(l *layer) bool { return l.TopicID == topic }
		now, then := filter(translated.Layers, onTopic), filter(restored.Layers, onTopic)
		u := &itemUpdate{Item: item, topic: topic, values: changedValues(item, now, then, live)}
		for _, l := range filter(now, (*layer).usesItem) {
			u.declaredAt = max(l.At, 1) // a claim of an earlier program has no time
		}
		if len(now) == 0 && !live.Exists && !settings.IsSingleValue(item.Kind) {
			if first(then, (*layer).configuresItem) != nil {
				err = c.keepDeleted(ctx, item, topic)
			}
			if err != nil {
				return nil, err
			}
			continue
		}
		updates = append(updates, u)
	}
	return updates, nil
}

// changedValues returns the values that deployments have changed between two states of an item's layers. It prefers the layers to the
// item's live state, which may have the very damage that the restore undoes.
func changedValues(item reconcile.Item, now, then []*layer, live settings.State) settings.Values {
	values := settings.Values{}
	for _, l := range slices.Concat(now, then) {
		for _, name := range slices.Concat(l.Declared, slices.Collect(maps.Keys(l.Changes))) {
			current, earlier := lastSetter(now, name), lastSetter(then, name)
			switch {
			case current != nil && earlier != nil && current.ID == earlier.ID && current.ID != "" &&
				current.Changes[name].After == earlier.Changes[name].After && (current.Found == nil) == (earlier.Found == nil):
				// Unchanged, so a manual change from before the restored time stays.
			case current != nil && current.Found == nil:
				values[name] = current.Changes[name].After
			case live.Exists, live.Topic != nil && settings.IsSingleValue(item.Kind):
				values[name] = live.Values[name]
			case current == nil && item.Kind == reconcile.Link:
				values[name] = ""
			case current == nil && settings.IsSingleValue(item.Kind): // its topic is deleted in the old table
				values[name] = then[0].Changes[name].Before
			}
		}
	}
	return values
}

func lastSetter(layers []*layer, name string) *layer {
	for _, l := range slices.Backward(layers) {
		if _, changed := l.Changes[name]; changed || l.Found != nil && l.declares(name) {
			return l
		}
	}
	return nil
}

// applyAll repeats the refused updates while others succeed, because a forward may be refused until another one is changed.
func (c *carrier) applyAll(ctx context.Context, updates []*itemUpdate) error {
	slices.SortStableFunc(updates, func(a, b *itemUpdate) int { return cmp.Compare(a.declaredAt, b.declaredAt) })
	var refused []*itemUpdate
	for _, u := range updates {
		if err := c.applyUpdate(ctx, u, c.write); isRefusal(err) {
			refused = append(refused, u)
		} else if err != nil {
			return fmt.Errorf("carry over the %s: %w", u.Item, err)
		}
	}
	if len(refused) < len(updates) {
		return c.applyAll(ctx, refused)
	}
	for _, u := range refused {
		err := c.applyUpdate(ctx, u, c.writeOrReport)
		if err == nil && u.Kind == reconcile.Trigger { // the restored one may call a function that is deleted
			u.values = settings.Values{string(u.Kind): ""}
			err = c.applyUpdate(ctx, u, c.writeOrReport)
		}
		if err != nil {
			return fmt.Errorf("carry over the %s: %w", u.Item, err)
		}
	}
	return nil
}

func (c *carrier) applyUpdate(ctx context.Context, u *itemUpdate, write writeFunc) error {
	before, err := c.read(ctx, u.Item, u.topic)
	if err != nil {
		return err
	}
	values := maps.Clone(u.values)
	maps.DeleteFunc(values, func(name, value string) bool { return value == before.Values[name] })
	if len(values) == 0 {
		return nil
	}
	if u.Kind != reconcile.Link && (before.Topic == nil || !before.Exists && !settings.IsSingleValue(u.Kind)) {
		if u.declaredAt != 0 {
			c.noticef("the declared %s exists in neither table; change the Revision of its resource to create it", u.Item)
		}
		return nil
	}
	if err := c.keepRetention(ctx, u.Item, before, values); err != nil {
		return err
	}
	if err := c.createDestinations(ctx, values); err != nil {
		return err
	}
	if u.Kind == reconcile.Link && values[string(u.Kind)] == "" {
		_, err = c.deleteItem(ctx, u.Item)
	} else {
		err = write(ctx, u.Item, before, values)
	}
	if err != nil {
		return err
	}
	after, err := c.read(ctx, u.Item, u.topic)
	if err == nil {
		c.reportChange(u.Item, before, after)
	}
	return err
}

func (c *carrier) reportChange(item reconcile.Item, before, after settings.State) {
	names := slices.Concat(slices.Collect(maps.Keys(before.Values)), slices.Collect(maps.Keys(after.Values)))
	names = filter(sortedSet(names), func(name string) bool { return before.Values[name] != after.Values[name] })
	switch {
	case len(names) == 0:
	case !before.Exists:
		c.changef("created the %s", item)
	case !after.Exists:
		c.changef("deleted the %s", item)
	case settings.IsSingleValue(item.Kind):
		c.changef("changed the %s", item)
	default:
		c.changef("changed the %s (%s)", item, strings.Join(names, ", "))
	}
}

// keepRetention removes the values that could drop restored messages. A deployment that has dropped them may be the reason for the restore.
func (c *carrier) keepRetention(ctx context.Context, item reconcile.Item, now settings.State, values settings.Values) error {
	shortened := now.Values.Shortened(values)
	if len(shortened) == 0 {
		return nil
	}
	t, err := c.client.GetTopic(ctx, now.Topic.Name)
	if err != nil || t.Messages.Stored+t.Messages.Delayed == 0 && !slices.Contains(shortened, settings.ResultRetention) {
		return err
	}
	maps.DeleteFunc(values, func(name, _ string) bool { return settings.IsRetention(name) })
	c.noticef("the %s did not get its declared %s, which could drop restored messages; the next deployment that changes its resource applies that",
		item, strings.Join(shortened, " and "))
	return nil
}

// keepDeleted handles an item with messages that a stack has deleted. An SNS subscription must stop delivering, like a trigger.
func (c *carrier) keepDeleted(ctx context.Context, item reconcile.Item, topic queue.TopicID) error {
	now, err := c.read(ctx, item, topic)
	if err != nil || !now.Exists {
		return err
	}
	if item.Kind != reconcile.SNSSubscription {
		c.noticef("kept the %s with its restored messages, although it is no longer declared and the old table does not have it", item)
		return nil
	}
	sub, err := c.client.GetSubscription(ctx, now.Topic.Name, item.Part)
	if err != nil {
		return err
	}
	if s := sub.Status; s != nil && s.Ready+s.InFlight+s.Delayed == 0 {
		if err := c.sys.Topics.DeleteSubscription(ctx, now.Topic.Name, item.Part); err != nil {
			return err
		}
		c.changef("deleted the %s", item)
		return nil
	}
	if _, err := c.sys.Topics.PauseSubscription(ctx, now.Topic.Name, item.Part, true); err != nil {
		return err
	}
	c.noticef("paused the subscription %s/%s, which is no longer declared but has undelivered messages; resume or delete it", now.Topic.Name, item.Part)
	return nil
}

// reportRefusal turns a refusal into a notice, because repeating the restore would not help.
func (c *carrier) reportRefusal(err error, action string, item reconcile.Item) error {
	if !isRefusal(err) {
		return err
	}
	c.noticef("could not %s the %s: %s", action, item, exit.Line(err, ""))
	return nil
}
