package sqsapi

import (
	"cmp"
	"context"
	"maps"
	"reflect"
	"strconv"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/monitor/diagnose"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/sqsqueue"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// KeepDeleted is how long deleted messages can be replayed, counted from when they became visible.
const KeepDeleted = time.Hour

// topicPatch returns the changes that a queue with these attributes needs in its topic's current config, or nil if it
// needs none.
func (set attributes) topicPatch(current *topics.Config, fifo bool) *wire.TopicPatch {
	p := new(wire.TopicPatch)
	if !fifo || current.DefaultDelay > 0 || cmp.Or(set[attrDelay], "0") != "0" { // see sqsqueue.Queue.Delay
		p.Delays = new(record.DelaysAllowed)
	}
	if fifo && current.DedupWindow == 0 {
		p.DedupWindow = new(dedupWindow.Seconds())
	}
	p.MaxDelay = new(max(current.MaxDelay, seconds(maxDelaySeconds)).Seconds())
	if n, err := strconv.Atoi(set[attrDelay]); err == nil {
		p.DefaultDelay = new(float64(n))
	}
	if n, err := strconv.ParseInt(set[attrMaxBytes], 10, 64); err == nil {
		p.MaxMessageBytes = &n
	}
	if n, err := strconv.Atoi(set[attrRetention]); err == nil {
		consumed := current.Retention.Consumed
		if sqsqueue.CreatedAsQueue(current) && current.Retention.Age <= KeepDeleted && current.Compaction == "" {
			consumed = cmp.Or(consumed, KeepDeleted)
		}
		if consumed >= seconds(n) {
			consumed = 0
		}
		p.Retention = &wire.Retention{Age: new(float64(n)), Consumed: new(consumed.Seconds())}
	}
	if next, err := topics.PatchConfig(*current, *p); err == nil && reflect.DeepEqual(next, *current) {
		return nil
	}
	return p
}

// updateSQSSettings applies edit to the stored SQS settings of the request's queue.
func (c *request) updateSQSSettings(edit func(*record.SQSQueue) error) error {
	if c.denied != nil {
		return c.repeatEdit(edit)
	}
	_, err := c.Topics.UpdateSubscriptionWith(c.ctx, c.q.name, Subscription, wire.SubscriptionConfig{}, topics.SubscriptionHooks{
		Edit: func(config *topics.SubscriptionConfig) error { return sqsqueue.EditSettings(config, edit) },
	})
	return err
}

// change holds validated attributes, and tags, to set on a queue.
type change struct {
	name string
	set  attributes
	tags map[string]string
}

// apply applies the change to a subscription's config. now is 0 for a new queue.
func (ch change) apply(c *topics.SubscriptionConfig, now queue.Millis) error {
	if n, err := strconv.Atoi(ch.set[attrVisibility]); err == nil {
		c.VisibilityTimeout = max(seconds(n), queue.MinVisibilityTimeout)
	}
	if text, ok := ch.set[attrRedrive]; ok {
		c.DeadLetterTopic, c.MaxDeliveries = parseRedrive(text)
	}
	return sqsqueue.EditSettings(c, func(stored *record.SQSQueue) error {
		stored.Modified = now
		if ch.set[attrKMSKey] != "" {
			delete(stored.Attributes, attrManagedSSE)
		} else if ch.set[attrManagedSSE] == "true" {
			delete(stored.Attributes, attrKMSKey)
			delete(stored.Attributes, attrKMSReuse)
		}
		hadKey, wasPerGroup := stored.Attributes[attrKMSKey] != "", stored.Attributes[attrDedupScope] == scopeGroup
		maps.Copy(stored.Attributes, ch.set)
		if hadKey && stored.Attributes[attrKMSKey] == "" {
			delete(stored.Attributes, attrKMSReuse)
		}
		if perGroup := stored.Attributes[attrDedupScope] == scopeGroup; perGroup != wasPerGroup && now != 0 {
			sqsqueue.SetTime(stored, sqsqueue.AttrScopeChanged, now)
		}
		maps.DeleteFunc(stored.Attributes, func(name, value string) bool { // drop the attributes that native settings hold
			return value == "" || name == attrDelay || name == attrMaxBytes || name == attrRetention || name == attrFIFO ||
				name == attrVisibility && value != "0"
		})
		if stored.Attributes[attrThroughput] == limitPerGroup && stored.Attributes[attrDedupScope] != scopeGroup {
			return badValue(attrThroughput, "To set FifoThroughputLimit to perMessageGroupId, the DeduplicationScope must be messageGroup")
		}
		return addTags(stored, ch.name, ch.tags)
	})
}

// configure changes a queue: first the subscription, which may reject the change, and then the topic. If it fails in
// between, repeating the request completes the change.
func (a *API) configure(ctx context.Context, q sqsQueue, ch change) error {
	if err := a.checkDeadLetterQueue(ctx, ch, q.fifo()); err != nil {
		return err
	}
	var patch wire.SubscriptionConfig
	hooks := topics.SubscriptionHooks{Edit: func(c *topics.SubscriptionConfig) error { return ch.apply(c, a.Clock.Millis()) }}
	if text, ok := ch.set[attrRedrive]; ok {
		target, _ := parseRedrive(text)
		patch.DeadLetterTopic = &target // makes the subscription resolve the name again
	}
	if _, err := a.Topics.UpdateSubscriptionWith(ctx, q.name, Subscription, patch, hooks); err != nil {
		return err
	}
	if p := ch.set.topicPatch(&q.m.Topic.Config, q.fifo()); p != nil {
		_, err := a.Topics.Update(ctx, q.m.Name, *p)
		return err
	}
	return nil
}

func (c *request) setQueueAttributes() error {
	if len(c.in.Attributes) == 0 {
		return missing("Attribute.Name")
	}
	set, err := checkAttributes(c.in.Attributes, c.q.fifo())
	if err == nil {
		err = c.checkGuards(c.q, set)
	}
	if err == nil && c.denied != nil {
		return c.repeatAttributes(set)
	}
	if err := cmp.Or(err, c.authorizeRedrive(set)); err != nil {
		return err
	}
	if err := c.configure(c.ctx, c.q, change{name: c.q.name, set: set}); err != nil {
		return err
	}
	c.LogNotices(c.x, c.token, c.q.name, diagnose.NoticesOfChange(sqsSettings(&c.q.sub.SubscriptionConfig).Attributes, set))
	if !c.q.fifo() || set[attrDelay] == "" {
		return nil
	}
	q, err := c.open(c.ctx, c.q.name, cached)
	if err != nil {
		return err
	}
	return c.awaitDelay(q)
}
