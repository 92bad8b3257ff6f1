package reconcile

import (
	"fmt"
	"maps"
	"slices"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/config/resourceflag"
	"github.com/spillway-mq/spillway/internal/config/setting"
)

// Settings has the keys that each item's entry had when it was last applied. Read resets those that the entry no longer
// has, so that removing a setting has an effect.
type Settings map[Item][]string

// resetValue returns the value that a setting gets when it is no longer declared. That is its default, except that a
// retention becomes the longest possible one: a reset never drops messages. Triggers and schedules need no such values,
// because they are replaced as a whole. A job queue has its own defaults, which the caller must check with freesSooner.
func resetValue(kind Kind, key string) (value string, ok bool) {
	if kind == JobQueue {
		if value, ok = resourceflag.JobQueueDefaults()[key]; !ok {
			value, ok = resetValue(Topic, key)
		}
		if ok {
			return value, true
		}
		kind = Subscription
	}
	if kind == Topic && key == "segments" {
		key = "min-segments"
	}
	for _, s := range topics.SettingsOf(string(kind)) {
		if setting.Key(s.Name) == key {
			return s.Reset, true
		}
	}
	value, ok = map[Kind]map[string]string{
		Queue: {
			"DelaySeconds": "0", "MaximumMessageSize": "1048576", "MessageRetentionPeriod": "1209600", "ReceiveMessageWaitTimeSeconds": "0",
			"VisibilityTimeout": "30", "Policy": "", "RedrivePolicy": "", "RedriveAllowPolicy": "", "KmsMasterKeyId": "",
			"ContentBasedDeduplication": "false", "DeduplicationScope": "queue", "FifoThroughputLimit": "perQueue",
		},
		SNSTopic: {
			"DisplayName": "", "DeliveryPolicy": "", "KmsMasterKeyId": "", "SignatureVersion": "1", "ContentBasedDeduplication": "false",
		},
		SNSSubscription: {
			"RawMessageDelivery": "false", "FilterPolicy": "", "FilterPolicyScope": "MessageAttributes", "RedrivePolicy": "",
			"DeliveryPolicy": "", "MaxConcurrency": "",
		},
	}[kind][key]
	return value, ok
}

// resets returns the values of the settings that the entry no longer has.
func (r *resource) resets(earlier Settings) map[string]string {
	values := make(map[string]string)
	if r.deleted || r.existing || len(earlier[r.item()]) == 0 {
		return values
	}
	declared := r.declaredSettings()
	for _, key := range earlier[r.item()] {
		if value, ok := resetValue(Kind(r.kind), key); ok && !slices.Contains(declared, key) && !freesSooner(Kind(r.kind), key) {
			values[key] = value
		}
	}
	return values
}

// freesSooner reports whether the default of a setting may keep less than the current value. The provider resets such a setting
// after the deployment, when it can compare the two.
func freesSooner(kind Kind, key string) bool {
	return kind == JobQueue && (key == "retention-consumed" || key == "result-lookup")
}

// resetFlags applies the resets to a topic, job queue or subscription.
func (r *resource) resetFlags(earlier Settings) error {
	for key, value := range r.resets(earlier) {
		switch key {
		case "segments", "min-segments": // they are aliases
			if r.flags.Changed("segments") || r.flags.Changed("min-segments") {
				continue
			}
		case "tombstone-grace", "compact-unread": // turning compaction off resets them, and forbids them
			if r.sources["compaction"] == "" || r.flags.Lookup("compaction").Value.String() == "none" {
				continue
			}
		}
		if err := r.flags.Set(key, value); err != nil {
			return fmt.Errorf("reset %s: %w", key, err)
		}
	}
	return nil
}

// resetAttributes applies the resets to an SQS or SNS resource.
func (r *resource) resetAttributes(earlier Settings) {
	maps.Copy(r.attributes, r.resets(earlier))
}
