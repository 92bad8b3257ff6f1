package settings

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"strconv"
	"strings"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/config/reconcile"
	"github.com/spillway-mq/spillway/internal/config/setting"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/sqsqueue"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Write sets some values of an item, which Read has found in the given state. It creates a missing trigger, schedule or link.
func Write(ctx context.Context, sys *system.System, item reconcile.Item, s State, v Values) error {
	switch single := v[string(item.Kind)]; item.Kind {
	case reconcile.Topic:
		return writeTopic(ctx, sys, s.Topic, v)
	case reconcile.Subscription:
		return writeSubscription(ctx, sys, s.Topic.Name, item.Part, v, nil)
	case reconcile.JobQueue:
		workers := maps.Clone(v)
		workers[resultLookup] = v[ResultRetention]
		if err := writeSubscription(ctx, sys, s.Topic.Name, wire.JobQueueSubscription, workers, nil); err != nil {
			return err
		}
		return writeTopic(ctx, sys, s.Topic, v)
	case reconcile.Queue:
		if s.Exists {
			if err := writeQueue(ctx, sys, s.Topic.Name, v); err != nil {
				return err
			}
		}
		return writeTopic(ctx, sys, s.Topic, v)
	case reconcile.SNSTopic:
		return sys.Topics.UpdateSNS(ctx, s.Topic, func(t *record.SNSTopic) error {
			v.setAWS(t.Attributes, t.Tags)
			return nil
		})
	case reconcile.SNSSubscription:
		return writeSubscriber(ctx, sys, s.Topic, item.Part, v)
	case reconcile.Trigger:
		return writeTrigger(ctx, sys, s.Topic.Name, item.Part, single)
	case reconcile.Schedule:
		return writeSchedule(ctx, sys, s.Topic.Name, item.Part, single)
	case reconcile.Link:
		_, _, err := sys.Topics.Link(ctx, item.Name, single)
		return err
	}
	return fmt.Errorf("this version cannot change the %s", item)
}

// TopicPatch returns the patch that sets the values of a topic.
func (v Values) TopicPatch() (patch wire.TopicPatch, _ error) {
	patch.Attributes = make(map[string]*string)
	for key, value := range v {
		if name, ok := strings.CutPrefix(key, attributePrefix); ok {
			patch.Attributes[name] = nil
			if value != "" {
				patch.Attributes[name] = new(value[1:])
			}
		}
	}
	err := v.setTable(topics.TopicSettings(new(topics.Config), &patch))
	return patch, err
}

func writeTopic(ctx context.Context, sys *system.System, m *catalog.Map, v Values) error {
	patch, err := v.TopicPatch()
	if err != nil {
		return err
	}
	if _, ok := v[delaysName]; ok {
		_, err = sys.Topics.UpdateWithDelays(ctx, m.Name, patch, *cmp.Or(patch.Delays, new("")))
	} else {
		_, err = sys.Topics.Update(ctx, m.Name, patch)
	}
	return err
}

func writeSubscription(ctx context.Context, sys *system.System, topic, name string, v Values, edit func(*topics.SubscriptionConfig) error) error {
	var patch wire.SubscriptionConfig
	if err := v.setTable(topics.SubscriptionSettings(new(topics.SubscriptionConfig), &patch)); err != nil {
		return err
	}
	_, err := sys.Topics.UpdateSubscriptionWith(ctx, topic, name, patch, topics.SubscriptionHooks{Edit: edit})
	return err
}

func writeQueue(ctx context.Context, sys *system.System, name string, v Values) error {
	_, _, clock, _ := sys.Shared()
	return writeSubscription(ctx, sys, name, record.SQSSubscription, v, func(c *topics.SubscriptionConfig) error {
		old := cmp.Or(c.SQS, new(record.SQSQueue))
		c.SQS = &record.SQSQueue{Attributes: map[string]string{}, Tags: map[string]string{}, Modified: clock.Millis()}
		maps.Copy(c.SQS.Attributes, old.Attributes)
		maps.Copy(c.SQS.Tags, old.Tags)
		v.setAWS(c.SQS.Attributes, c.SQS.Tags)
		if c.SQS.DedupPerKey() != old.DedupPerKey() {
			c.SQS.Attributes[sqsqueue.AttrScopeChanged] = strconv.FormatInt(int64(c.SQS.Modified), 10)
		}
		return nil
	})
}

func writeSubscriber(ctx context.Context, sys *system.System, m *catalog.Map, name string, v Values) error {
	_, _, clock, _ := sys.Shared()
	sub, err := sys.Topics.EditTrigger(ctx, m, name, func(sub *record.Subscription) (err error) {
		if sub.Trigger == nil {
			return catalog.NoSubscriptionError("restore subscription", name)
		}
		sub.Trigger = new(*sub.Trigger)
		sub.Trigger.Modified = max(clock.Millis(), sub.Trigger.Modified+1)
		for name, field := range subscriberFields(&sub.Trigger.SNS) {
			if v[name] != "" {
				err = cmp.Or(err, json.Unmarshal([]byte(v[name]), field))
			}
		}
		return err
	})
	if sub != nil {
		sys.Triggers.WakeSubscriber(ctx, m, sub)
	}
	return err
}

func writeTrigger(ctx context.Context, sys *system.System, topic, name, value string) error {
	if value == "" {
		return sys.Triggers.Delete(ctx, topic, name)
	}
	var t triggerValue
	if err := json.Unmarshal([]byte(value), &t); err != nil {
		return err
	}
	t.Mode = cmp.Or(t.Mode, queue.TriggerSync) // a synchronous trigger is stored without its mode
	_, _, err := sys.Triggers.Put(catalog.WithScope(ctx, t.Scope), topic, name, t.TriggerConfig)
	return err
}

func writeSchedule(ctx context.Context, sys *system.System, topic, name, value string) error {
	if value == "" {
		return sys.Schedules.Delete(ctx, topic, name)
	}
	var s scheduleValue
	if err := json.Unmarshal([]byte(value), &s); err != nil {
		return err
	}
	_, _, err := sys.Schedules.Put(catalog.WithScope(ctx, s.Scope), topic, name, s.Timing, s.Message)
	return err
}

func (v Values) setTable(table []topics.Setting) (err error) {
	for _, s := range table {
		if text := v[setting.Key(s.Name)]; text != "" {
			err = cmp.Or(err, s.Field.SetJSON(text))
		}
	}
	return err
}

// setAWS applies the tags and the attributes of SQS or SNS, whose names begin with a capital letter.
func (v Values) setAWS(attributes, tags map[string]string) {
	for key, value := range v {
		switch name, isTag := strings.CutPrefix(key, tagPrefix); {
		case isTag && value == "":
			delete(tags, name)
		case isTag:
			tags[name] = value[1:]
		case key == strings.ToLower(key):
		case value == "":
			delete(attributes, key)
		default:
			attributes[key] = value
		}
	}
}
