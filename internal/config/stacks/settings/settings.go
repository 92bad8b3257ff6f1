// Package settings reads and writes the stored settings of any kind of declared item, as named values. Unlike the API's
// responses, the values are complete: they include a webhook's secret, and the native settings behind a queue's attributes.
// They must not be logged.
package settings

import (
	"context"
	"encoding/json"
	"maps"
	"strings"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/config/reconcile"
	"github.com/spillway-mq/spillway/internal/config/setting"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/lib/awsarn"
	"github.com/spillway-mq/spillway/internal/server/dryrun"
	"github.com/spillway-mq/spillway/internal/store/meta/overlaymeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/sqsqueue"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Values maps the names of an item's settings to their values. The names are the keys of a declaration, and "tag NAME" and
// "attribute NAME". A trigger, schedule or link has one value, named after its kind. An absent value is "".
type Values map[string]string

const (
	tagPrefix       = "tag "
	attributePrefix = "attribute "
	delaysName      = "delays"
)

// IsSingleValue reports whether one value describes an item of this kind completely.
func IsSingleValue(kind reconcile.Kind) bool {
	return kind == reconcile.Trigger || kind == reconcile.Schedule || kind == reconcile.Link
}

// Names returns the names of the values that a declaration with these keys sets.
func Names(kind reconcile.Kind, keys ...string) (names []string) {
	if IsSingleValue(kind) {
		return []string{string(kind)}
	}
	stored := map[string][]string{
		"segments": {"min-segments"}, "rate-burst": {"rate-limit"}, "rate-burst-per-key": {"rate-limit-per-key"},
		"FilterPolicy": {"FilterPolicyScope"},
	}
	if kind == reconcile.JobQueue {
		stored[resultLookup] = []string{ResultRetention}
	}
	if kind == reconcile.Queue {
		stored = map[string][]string{
			"DelaySeconds": {"default-delay"}, "MaximumMessageSize": {"max-message-bytes"}, "VisibilityTimeout": {"visibility-timeout"},
			"MessageRetentionPeriod": {retentionAge, retentionConsumed}, "RedrivePolicy": {"max-deliveries", "dead-letter-topic"},
		}
	}
	for _, key := range keys {
		names = append(append(names, key), stored[key]...)
	}
	return names
}

// AfterDrop returns the value of a setting that is no longer declared, given the one from before its declaration. Stored changes
// may have "ignored" for delays that were unset, and restoring that would deliver delayed messages at once.
func AfterDrop(name, before string) string {
	if name == delaysName {
		return ""
	}
	return before
}

// Destination returns the topic to which a value directs messages, or "".
func Destination(name, value string) string {
	var text string
	_ = json.Unmarshal([]byte(value), &text) // it stays empty for other types
	switch name {
	case string(reconcile.Link):
		return value
	case string(reconcile.Trigger):
		var t triggerValue
		_ = json.Unmarshal([]byte(value), &t) // the value may be absent
		return t.Topic
	case "dead-letter-topic", "result-topic":
		return text
	case "RedrivePolicy":
		return awsarn.QueueName(awsarn.RedriveTarget(text))
	}
	return ""
}

// State is what Read finds.
type State struct {
	Exists bool
	// Values has those of the topic even if a queue or job queue lacks its subscription.
	Values Values
	// Topic is nil for a link, and if there is no such topic.
	Topic *catalog.Map
}

// TopicID returns the ID of Topic, or "".
func (s State) TopicID() queue.TopicID {
	if s.Topic == nil {
		return ""
	}
	return s.Topic.ID()
}

// Read returns the state of an item. If id is not empty, it selects the topic, whatever its name is now.
func Read(ctx context.Context, sys *system.System, item reconcile.Item, id queue.TopicID) (State, error) {
	s := State{Values: Values{}}
	err := s.read(ctx, sys, item, id)
	if queue.Is(err, queue.KindNotFound) {
		return s, nil
	}
	s.Exists = len(s.Values) > 0 || !IsSingleValue(item.Kind)
	return s, err
}

func (s *State) read(ctx context.Context, sys *system.System, item reconcile.Item, id queue.TopicID) (err error) {
	if item.Kind == reconcile.Link {
		link, err := sys.Topics.ReadLink(ctx, item.Name)
		if err == nil {
			s.Values[string(item.Kind)] = link.Target
		}
		return err
	}
	m, err := sys.Catalog.Reload(ctx, item.Topic())
	if id != "" && (queue.Is(err, queue.KindNotFound) || err == nil && m.ID() != id) {
		m, err = openID(ctx, sys, id)
	}
	if err != nil {
		return err
	}
	s.Topic = m
	config := m.Topic.Config
	switch item.Kind {
	case reconcile.Topic:
		s.Values.addTopic(config)
		s.Values.addLabels(attributePrefix, config.Attributes)
	case reconcile.SNSTopic:
		if config.SNS != nil {
			maps.Copy(s.Values, config.SNS.Attributes)
			s.Values.addLabels(tagPrefix, config.SNS.Tags)
		}
	case reconcile.Schedule:
		stored, err := sys.Schedules.Get(ctx, m.Name, item.Part)
		if err != nil {
			return err
		}
		s.Values[string(item.Kind)] = encode(scheduleValue{stored.Timing, stored.Message, stored.Scope})
	case reconcile.JobQueue:
		return s.readJobQueue(ctx, sys)
	case reconcile.Queue:
		s.Values.addTopic(config)
		return s.readSubscription(ctx, sys, item.Kind, record.SQSSubscription)
	default:
		return s.readSubscription(ctx, sys, item.Kind, item.Part)
	}
	return nil
}

func (s *State) readJobQueue(ctx context.Context, sys *system.System) error {
	if s.Topic.Topic.JobQueueMark().Part != record.PartJobs {
		return &queue.Error{Op: "read job queue", Subject: s.Topic.Name, Kind: queue.KindNotFound, Message: "the topic is no job queue"}
	}
	s.Values.addTopic(s.Topic.Topic.Config)
	s.Values.addLabels(attributePrefix, s.Topic.Topic.WithoutJobQueueMark())
	if err := s.readSubscription(ctx, sys, reconcile.Subscription, wire.JobQueueSubscription); err != nil {
		return err
	}
	s.Values[ResultRetention] = s.Values[resultLookup]
	delete(s.Values, resultLookup)
	return nil
}

// openID opens a topic under its own name, which its record has only after a rename. The item's name may lead to another topic.
func openID(ctx context.Context, sys *system.System, id queue.TopicID) (*catalog.Map, error) {
	m, err := sys.Catalog.OpenID(ctx, string(id), id)
	if err != nil || m.Topic.Name != "" {
		return m, err
	}
	return sys.Catalog.OpenForJob(ctx, "", id)
}

func (s *State) readSubscription(ctx context.Context, sys *system.System, kind reconcile.Kind, name string) error {
	sub, err := sys.Topics.Subscription(ctx, s.Topic.Name, name)
	if err != nil {
		return err
	}
	switch t := sub.Trigger; {
	case kind == reconcile.Subscription, kind == reconcile.Queue:
		s.Values.addTable(topics.SubscriptionSettings(&sub.SubscriptionConfig, new(wire.SubscriptionConfig)))
		if kind == reconcile.Queue && sub.SQS != nil {
			maps.Copy(s.Values, sub.SQS.Attributes)
			delete(s.Values, sqsqueue.AttrDedupSince)
			delete(s.Values, sqsqueue.AttrScopeChanged)
			s.Values.addLabels(tagPrefix, sub.SQS.Tags)
		}
	case t == nil, t.Declared: // the leader of an earlier version applies and removes the latter itself
	case kind == reconcile.Trigger:
		s.Values[string(kind)] = encode(triggerValue{t.TriggerConfig, t.Scope})
	default:
		s.Values.addSubscriber(&t.SNS)
	}
	return nil
}

// Defaults returns the values of an item that is declared without settings.
func Defaults(ctx context.Context, item reconcile.Item, o dryrun.Options) (Values, error) {
	values := Values{}
	switch {
	case IsSingleValue(item.Kind):
		return values, nil
	case item.Kind == reconcile.SNSSubscription:
		values.addSubscriber(new(record.SNSSubscription))
		return values, nil
	}
	// A queue that is also declared as a topic can have a name that SQS refuses.
	name := "defaults"
	if strings.HasSuffix(item.Name, ".fifo") {
		name += ".fifo"
	}
	if item.Kind != reconcile.JobQueue { // its values have the names of its other topics
		item.Name = name
	}
	sys := dryrun.System(overlaymeta.New(dryrun.NoRecords()), o)
	if err := reconcile.CreateWithDefaults(ctx, dryrun.API(sys), item); err != nil {
		return nil, err
	}
	state, err := Read(ctx, sys, item, "")
	return state.Values, err
}

type triggerValue struct {
	record.TriggerConfig
	Scope record.Scope `json:"scope,omitempty"`
}

type scheduleValue struct {
	Timing  record.Timing           `json:"timing"`
	Message record.ScheduledMessage `json:"message"`
	Scope   record.Scope            `json:"scope,omitempty"`
}

// subscriberFields returns pointers to the settings of an SNS subscription.
func subscriberFields(s *record.SNSSubscription) map[string]any {
	return map[string]any{
		"Endpoint": &s.Endpoint, "TopicArn": &s.TopicARN, "RawMessageDelivery": &s.RawMessageDelivery, "FilterPolicy": &s.FilterPolicy,
		"FilterPolicyScope": &s.FilterPolicyScope, "RedrivePolicy": &s.RedrivePolicy, "DeliveryPolicy": &s.DeliveryPolicy,
		"MaxConcurrency": &s.MaxConcurrency,
	}
}

func (v Values) addSubscriber(s *record.SNSSubscription) {
	for name, field := range subscriberFields(s) {
		v[name] = encode(field)
	}
}

func (v Values) addTopic(config topics.Config) {
	v.addTable(topics.TopicSettings(&config, new(wire.TopicPatch)))
	if config.Delays == "" { // no value of the API means the same in a FIFO queue
		v[delaysName] = ""
	}
}

func (v Values) addTable(table []topics.Setting) {
	for _, s := range table {
		v[setting.Key(s.Name)] = s.Field.StoredJSON()
	}
}

// addLabels puts "=" before each value, to tell an empty label from an absent one.
func (v Values) addLabels(prefix string, labels map[string]string) {
	for name, value := range labels {
		v[prefix+name] = "=" + value
	}
}

func encode(value any) string {
	text, _ := json.Marshal(value) // records always encode
	return string(text)
}
