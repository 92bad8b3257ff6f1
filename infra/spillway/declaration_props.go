package spillway

import (
	"maps"
	"reflect"
	"slices"
	"strconv"
	"time"
)

// Unlimited turns off a duration, size or count of TopicProps or JobQueueProps whose default is a limit, such as the deployment's DefaultRetention.
const Unlimited = -1

// ScheduleProps are the settings of a schedule. It needs either Cron or Interval.
type ScheduleProps struct {
	Cron string `key:"cron"`
	// Zone is the time zone of Cron; UTC by default.
	Zone     string        `key:"zone"`
	Interval time.Duration `key:"interval"`

	// These fields describe the message.
	Body    string            `key:"body"`
	Key     string            `key:"key"`
	Headers map[string]string `key:"header"`
	TTL     time.Duration     `key:"ttl"`
}

// QueueProps are the attributes of an SQS queue. The durations are whole seconds.
type QueueProps struct {
	VisibilityTimeout         time.Duration  `key:"VisibilityTimeout" unit:"seconds"`
	MessageRetentionPeriod    time.Duration  `key:"MessageRetentionPeriod" unit:"seconds"`
	Delay                     time.Duration  `key:"DelaySeconds" unit:"seconds"`
	ReceiveMessageWaitTime    time.Duration  `key:"ReceiveMessageWaitTimeSeconds" unit:"seconds"`
	MaximumMessageSize        int            `key:"MaximumMessageSize"`
	RedrivePolicy             *RedrivePolicy `key:"RedrivePolicy"`
	ContentBasedDeduplication bool           `key:"ContentBasedDeduplication"`
	// DeduplicationScope is "queue" or "messageGroup".
	DeduplicationScope string            `key:"DeduplicationScope"`
	Tags               map[string]string `key:"tags"`
}

// RedrivePolicy names a dead-letter queue of the deployment.
type RedrivePolicy struct {
	Queue string `json:"deadLetterTargetArn"`
	// MaxReceiveCount applies to queues only.
	MaxReceiveCount int `json:"maxReceiveCount,omitempty"`
}

// SNSTopicProps are the attributes of an SNS topic. A name that ends in .fifo makes it a FIFO topic.
type SNSTopicProps struct {
	DisplayName               string            `key:"DisplayName"`
	SignatureVersion          int               `key:"SignatureVersion"`
	ContentBasedDeduplication bool              `key:"ContentBasedDeduplication"`
	Tags                      map[string]string `key:"tags"`
}

// SNSSubscriptionProps are the attributes of an SNS subscription.
type SNSSubscriptionProps struct {
	RawMessageDelivery bool           `key:"RawMessageDelivery"`
	FilterPolicy       map[string]any `key:"FilterPolicy"`
	// FilterPolicyScope is "MessageAttributes" or "MessageBody".
	FilterPolicyScope string         `key:"FilterPolicyScope"`
	RedrivePolicy     *RedrivePolicy `key:"RedrivePolicy"`
	DeliveryPolicy    map[string]any `key:"DeliveryPolicy"`
	MaxConcurrency    int            `key:"MaxConcurrency"`
}

type existing struct {
	Existing bool `key:"existing"`
}

type link struct {
	Target string `key:"target"`
}

// section is a mapping of a Declarations' document.
type section map[string]any

// at returns the nested section at path, and creates what is missing.
func (s section) at(path []string) section {
	for _, key := range path {
		next, ok := s[key].(section)
		if !ok {
			next = section{}
			s[key] = next
		}
		s = next
	}
	return s
}

// clone copies the nested sections too.
func (s section) clone() section {
	copied := maps.Clone(s)
	for key, value := range s {
		if nested, ok := value.(section); ok {
			copied[key] = nested.clone()
		}
	}
	return copied
}

func below(path []string, keys ...string) []string { return slices.Concat(path, keys) }

// add copies the tagged fields of a struct that are not zero. props is a pointer, which may be nil.
func (s section) add(props any) {
	fields := reflect.ValueOf(props).Elem()
	if !fields.IsValid() {
		return
	}
	for field, value := range fields.Fields() {
		if key := field.Tag.Get("key"); key != "" && !value.IsZero() {
			s[key] = settingValue(value.Interface(), field.Tag.Get("unit") == "seconds")
		}
	}
}

func settingValue(value any, inSeconds bool) any {
	switch value := value.(type) {
	case time.Duration:
		if value == Unlimited {
			return "0"
		}
		if inSeconds {
			return strconv.FormatFloat(value.Seconds(), 'f', -1, 64)
		}
		return value.String()
	case []time.Duration:
		steps := make([]string, len(value))
		for i, step := range value {
			steps[i] = step.String()
		}
		return steps
	case int64:
		if value == Unlimited {
			return 0
		}
	}
	return value
}
