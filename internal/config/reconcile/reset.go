package reconcile

import (
	"fmt"
	"maps"
	"slices"
	"strconv"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Settings has the keys that each item's entry had when it was last applied. Read resets those that the entry no longer
// has, so that removing a setting, or rolling back its addition, has an effect.
type Settings map[Item][]string

// resetValue returns the value that a setting gets when it is no longer declared. That is its default, except that a
// retention becomes the longest possible one: a reset never drops messages. Triggers and schedules need no such values,
// because they are replaced as a whole.
func resetValue(kind Kind, key string) (value string, ok bool) {
	value, ok = map[Kind]map[string]string{
		Topic: {
			"delays": "ignored", "default-delay": "0", "max-delay": "15m", "dedup-window": "0", "default-ttl": "0",
			"max-message-bytes": "1MiB", "max-backlog-bytes": "0", "partition-key": "",
			"segments": "1", "min-segments": "1", "max-segments": "0", "target-messages": "0", "target-bytes": "0",
			"retention-age": "forever", "retention-bytes": "0", "retention-consumed": "forever",
			"files": "none", "compaction": "none", "tombstone-grace": queue.DefaultTombstoneGrace.String(), "compact-unread": "false",
		},
		Subscription: {
			"visibility-timeout": queue.DefaultVisibilityTimeout.String(), "max-deliveries": "0", "dead-letter-topic": "",
			"max-in-flight": strconv.Itoa(queue.DefaultMaxInFlight), "backoff": "", "backoff-jitter": "0", "filter": "", "fair": "false",
			"max-in-flight-per-key": "0", "max-latency": "0", "rate-limit": "off", "rate-limit-per-key": "off",
		},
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
		if value, ok := resetValue(Kind(r.kind), key); ok && !slices.Contains(declared, key) {
			values[key] = value
		}
	}
	return values
}

// resetFlags applies the resets to a topic or subscription.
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
