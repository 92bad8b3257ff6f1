package stacks

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/config/reconcile"
	"github.com/spillway-mq/spillway/internal/config/stacks/settings"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/lib/awsarn"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// translate returns a copy of a claim of the old table, with the topic IDs of the restored one. A topic that CarryOver creates has
// a new ID, because objects in the bucket still belong to the old one.
func (c *carrier) translate(ctx context.Context, source *claim) (*claim, error) {
	translated := decodeClaim(source.encode())
	for _, l := range append(slices.Clone(translated.Layers), translated.Leftover) {
		if l == nil || l.TopicID == "" {
			continue
		}
		m, err := c.counterpart(ctx, source.Item, l.TopicID)
		if err != nil {
			return nil, err
		}
		if m != nil {
			l.TopicID = m.ID()
		}
	}
	return translated, nil
}

// counterpart returns the restored topic that stands for an item's topic in the old table, or nil. That is the same topic, or else
// the one with its name, or else the one to which the item's link leads.
func (c *carrier) counterpart(ctx context.Context, item reconcile.Item, id queue.TopicID) (*catalog.Map, error) {
	topic := reconcile.Item{Kind: reconcile.Topic, Name: item.Topic()}
	same, err := c.read(ctx, topic, id)
	if err != nil || same.Exists {
		return same.Topic, err
	}
	source, err := settings.Read(ctx, c.source, topic, id)
	if err != nil {
		return nil, err
	}
	if source.Exists {
		if named, err := c.read(ctx, reconcile.Item{Kind: reconcile.Topic, Name: source.Topic.Name}, ""); err != nil || named.Exists {
			return named.Topic, err
		}
	}
	linked, err := c.read(ctx, topic, "")
	return linked.Topic, err
}

// createMissing copies an item with messages, and the topic of any item, from the old table if the restored one lacks them.
func (c *carrier) createMissing(ctx context.Context, item reconcile.Item, id queue.TopicID) error {
	source, err := settings.Read(ctx, c.source, item, id)
	if err != nil || source.Topic == nil {
		return err
	}
	m, err := c.createTopic(ctx, item, source.Topic)
	if err != nil {
		return c.reportRefusal(err, "create", item)
	}
	name := cmp.Or(item.Part, ownSubscription(item.Kind))
	if name == "" || settings.IsSingleValue(item.Kind) || !source.Exists || m.Subscriptions[name] != nil {
		return nil
	}
	if c.creating[item] { // dead-letter queues can form a cycle
		return nil
	}
	c.creating[item] = true
	if err := c.createDestinations(ctx, source.Values); err != nil {
		return err
	}
	sub := source.Topic.Subscriptions[name]
	if sub.CompletionTopic != "" { // the values have only the settings that can change
		if err := c.createMissing(ctx, reconcile.Item{Kind: reconcile.Queue, Name: sub.CompletionTopic}, sub.CompletionBinding.ID); err != nil {
			return err
		}
	}
	if err := c.createSubscription(ctx, m, sub); err != nil {
		return c.reportRefusal(err, "create", item)
	}
	c.changef("created the %s", item)
	return nil
}

// createTopic returns the counterpart of an item's topic, and makes the item's name lead to it as it does in the old table.
func (c *carrier) createTopic(ctx context.Context, item reconcile.Item, source *catalog.Map) (*catalog.Map, error) {
	if err := c.followRenames(ctx, item, source); err != nil {
		return nil, err
	}
	m, err := c.counterpart(ctx, item, source.ID())
	if err != nil {
		return nil, err
	}
	if m == nil {
		created, _, err := c.sys.Topics.Create(ctx, source.Name, source.Topic.Config)
		if err != nil {
			return nil, err
		}
		c.changef("created the topic %s", source.Name)
		m = created.Map
	}
	if source.Via == "" {
		return m, nil
	}
	if _, err := c.sys.Topics.ReadLink(ctx, source.Via); !queue.Is(err, queue.KindNotFound) {
		return m, err
	}
	if _, _, err := c.sys.Topics.Link(ctx, source.Via, m.Name); err != nil {
		return nil, err
	}
	c.changef("created the link %s", source.Via)
	return m, nil
}

// followRenames repeats the renames on which a declaration relies: that of its topic, and that of a topic which had the name before.
func (c *carrier) followRenames(ctx context.Context, item reconcile.Item, source *catalog.Map) error {
	holder, err := c.read(ctx, reconcile.Item{Kind: reconcile.Topic, Name: item.Topic()}, "")
	if err != nil || holder.TopicID() == source.ID() {
		return err
	}
	ids := []queue.TopicID{source.ID()}
	if holder.Exists && holder.Topic.Via == "" {
		ids = slices.Insert(ids, 0, holder.TopicID())
	}
	for _, id := range ids {
		topic := reconcile.Item{Kind: reconcile.Topic, Name: item.Topic()}
		old, err := settings.Read(ctx, c.source, topic, id)
		if err != nil {
			return err
		}
		restored, err := c.read(ctx, topic, id)
		if err != nil {
			return err
		}
		if !old.Exists || !restored.Exists || old.Topic.Name == restored.Topic.Name {
			continue
		}
		leaveLink := slices.Contains(old.Topic.Topic.Links, restored.Topic.Name)
		if _, err := c.sys.Topics.Rename(ctx, restored.Topic.Name, old.Topic.Name, leaveLink); err != nil {
			return err
		}
		c.changef("renamed the topic %s to %s", restored.Topic.Name, old.Topic.Name)
	}
	return nil
}

// createSubscription starts the copy where the original was asked to start.
func (c *carrier) createSubscription(ctx context.Context, m *catalog.Map, source *record.Subscription) (err error) {
	n := topics.NewSubscription{Name: source.Name, Config: source.SubscriptionConfig}
	n.Config.ChainsFrom = 0
	if at, err := time.Parse(time.RFC3339, source.Start); err == nil {
		n.Start = topics.Start{Kind: topics.StartTime, Time: queue.Millis(at.UnixMilli())}
	} else if source.Start == "latest" {
		n.Start.Kind = topics.StartLatest
	}
	if t := source.Trigger; t != nil && t.SNS.Protocol != "" {
		if n.Trigger, err = c.sys.Triggers.Prepare(ctx, t.TriggerConfig); err != nil {
			return err
		}
		n.Trigger.Confirmed = t.Confirmed
	}
	_, _, err = c.sys.Topics.CreateSubscriptionWith(ctx, m.Name, n, nil)
	return err
}

// createDestinations copies the topics and queues to which values direct messages, even if no stack declares them.
func (c *carrier) createDestinations(ctx context.Context, values settings.Values) error {
	for _, name := range slices.Sorted(maps.Keys(values)) {
		to := reconcile.Item{Kind: reconcile.Queue, Name: cmp.Or(settings.Destination(name, values[name]), subscribedQueue(name, values[name]))}
		if to.Name == "" {
			continue
		}
		if name == string(reconcile.Link) || name == string(reconcile.Trigger) {
			to.Kind = reconcile.Topic
		}
		if err := c.createMissing(ctx, to, ""); err != nil {
			return err
		}
	}
	return nil
}

// subscribedQueue returns the queue that a value of an SNS subscription names as the endpoint, or "".
func subscribedQueue(name, value string) string {
	var endpoint string
	if name != "Endpoint" || json.Unmarshal([]byte(value), &endpoint) != nil {
		return ""
	}
	if _, isQueue := awsarn.Parse("sqs", endpoint); !isQueue {
		return ""
	}
	return awsarn.QueueName(endpoint)
}
