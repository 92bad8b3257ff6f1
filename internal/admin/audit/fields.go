package audit

import (
	"cmp"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// resource is the part of a record that users can set.
type resource struct {
	kind, name string
	settings   any
}

func hasSettings(kind meta.Kind) bool {
	switch kind {
	case meta.KindTopic, meta.KindSubscription, meta.KindName, meta.KindSchedule, meta.KindRedrive:
		return true
	}
	return false
}

// resourceOf embeds whole configurations, so that a new setting is logged without a change here.
func resourceOf(r meta.Record) resource {
	switch r := r.(type) {
	case *record.Topic:
		if r.State == record.TopicDeleting { // the record is removed later, outside the request
			return resource{kind: "topic", name: r.Name}
		}
		return resource{"topic", r.Name, struct {
			record.TopicConfig
			State      record.TopicState `json:"state"`
			Paused     bool              `json:"paused"`
			Fenced     bool              `json:"fenced"`
			FenceEpoch uint64            `json:"fence_epoch"`
		}{r.Config, r.State, r.Paused, r.Fenced(), r.FenceEpoch}}
	case *record.Subscription:
		var trigger *record.TriggerConfig
		if r.Trigger != nil {
			trigger = &r.Trigger.TriggerConfig
		}
		return resource{"subscription", r.Name, struct {
			record.SubscriptionConfig
			Start     string                `json:"start"`
			Paused    bool                  `json:"paused"`
			Trigger   *record.TriggerConfig `json:"trigger"`
			Confirmed bool                  `json:"trigger.confirmed"`
		}{r.SubscriptionConfig, r.Start, r.Paused, trigger, trigger != nil && r.Trigger.Confirmed}}
	case *record.Name:
		if r.IsLink() {
			return resource{"link", r.Name, struct {
				Target string `json:"target"`
			}{r.Link}}
		}
	case *record.Schedule:
		return resource{"schedule", r.Name, struct {
			record.Timing
			Message record.ScheduledMessage `json:"message"`
		}{r.Timing, r.Message}}
	case *record.Redrive:
		return resource{"redrive", r.ID, struct {
			record.RedriveConfig
			State string `json:"state"`
		}{r.RedriveConfig, r.State.String()}}
	}
	return resource{}
}

// isPublic reports whether the text of a field may be logged. path begins with the kind of the resource.
func isPublic(path string) bool {
	switch path {
	case "topic.state", "topic.delays", "topic.partition_key", "topic.files", "topic.compaction",
		"subscription.ordering", "subscription.dead_letter_topic", "subscription.start", "subscription.filter.headers",
		"subscription.result_topic", "subscription.completion_topic",
		"subscription.trigger.function", "subscription.trigger.command", "subscription.trigger.topic", "subscription.trigger.mode",
		"subscription.trigger.sns.protocol", "subscription.trigger.sns.topic_arn",
		"subscription.trigger.sns.filter_policy", "subscription.trigger.sns.filter_policy_scope",
		"subscription.trigger.sns.redrive_policy", "subscription.trigger.sns.delivery_policy",
		"link.target", "schedule.cron", "schedule.zone",
		"redrive.subscription", "redrive.to", "redrive.state", "redrive.filter.ids":
		return true
	}
	return false
}

// isLabels reports whether a field is a map of attributes or tags, whose entries are compared separately. They are public,
// because every token of the topic can read them.
func isLabels(path string) bool {
	return strings.HasSuffix(path, ".attributes") || strings.HasSuffix(path, ".tags")
}

// isAddress reports whether a field is a URL or an ARN.
func isAddress(path string) bool {
	return path == "subscription.trigger.url" || path == "subscription.trigger.sns.endpoint" || path == "subscription.trigger.sns.base_url"
}

// field is a setting's value, which is only compared, and the form in which it is logged.
type field struct {
	value reflect.Value
	shown any
}

func (f field) isEmpty() bool {
	switch f.value.Kind() {
	case reflect.Invalid:
		return true
	case reflect.Map, reflect.Slice:
		return f.value.Len() == 0
	}
	return f.value.IsZero()
}

func (f field) equals(other field) bool {
	if f.isEmpty() || other.isEmpty() {
		return f.isEmpty() == other.isEmpty()
	}
	return reflect.DeepEqual(f.value.Interface(), other.value.Interface())
}

// compare returns the settings that differ between two versions of a record, either of which may be nil. differs is also
// true if the records differ in anything else but their modification times, such as the position of a subscription.
func compare(old, next meta.Record) (changes []Change, differs bool) {
	before, after := resourceOf(old), resourceOf(next)
	kind, name := cmp.Or(before.kind, after.kind), before.name
	if old == nil {
		name = after.name
	}
	oldFields, newFields := fields{}, fields{}
	oldFields.add(kind, reflect.ValueOf(before.settings))
	newFields.add(kind, reflect.ValueOf(after.settings))
	all := maps.Clone(oldFields)
	maps.Copy(all, newFields)
	for _, path := range slices.Sorted(maps.Keys(all)) {
		if a, b := oldFields[path], newFields[path]; !a.equals(b) {
			changes = append(changes, Change{Kind: kind, Name: name, Field: strings.TrimPrefix(path, kind+"."), Old: a.shown, New: b.shown})
		}
	}
	oldFields, newFields = fields{}, fields{}
	oldFields.add("", reflect.ValueOf(withoutBookkeeping(old)))
	newFields.add("", reflect.ValueOf(withoutBookkeeping(next)))
	return changes, len(changes) > 0 || !maps.EqualFunc(oldFields, newFields, field.equals)
}

// withoutBookkeeping removes the start time that a subscription's first update stores, even one that changes no setting.
func withoutBookkeeping(r meta.Record) meta.Record {
	if sub, ok := r.(*record.Subscription); ok {
		return sub.WithoutStarted()
	}
	return r
}

// unreadable stands for the old values of a record that could not be read.
func unreadable(kind meta.Kind, next meta.Record) Change {
	r := resourceOf(next)
	return Change{Kind: cmp.Or(r.kind, kind.String()), Name: r.name, Field: "settings", Old: Unreadable}
}

// fields holds the fields of a value by their paths, which consist of the stored names.
type fields map[string]field

func (all fields) add(path string, v reflect.Value) {
	v = reflect.Indirect(v)
	if !v.IsValid() {
		return
	}
	labels, isMap := v.Interface().(map[string]string)
	limit, isLimit := v.Interface().(record.RateLimit)
	switch {
	case isLimit:
		// Users set the deliveries and the period as one rate, and the burst separately.
		rate := reflect.ValueOf(record.RateLimit{Deliveries: limit.Deliveries, Period: limit.Period})
		all[path] = field{rate, show(path, rate)}
		if limit.IsSet() {
			all.add(path+".burst", reflect.ValueOf(limit.Burst))
		}
	case isMap && isLabels(path):
		for key, text := range labels {
			// Through a pointer, an empty label differs from an absent one.
			all[path+"."+key] = field{reflect.ValueOf(&text), truncate(text)}
		}
	case v.Kind() == reflect.Struct && v.Type() != reflect.TypeFor[record.Advisory]():
		for i := range v.NumField() {
			f := v.Type().Field(i)
			name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
			switch {
			case !f.IsExported(), name == "modified":
			case f.Anonymous:
				all.add(path, v.Field(i))
			default:
				all.add(path+"."+cmp.Or(name, f.Name), v.Field(i))
			}
		}
	default:
		all[path] = field{v, show(path, v)}
	}
}
