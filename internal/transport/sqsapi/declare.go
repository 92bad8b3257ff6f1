package sqsapi

import (
	"context"
	"maps"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// This file has what the configuration file needs to declare a queue together with the settings of its topic. It creates
// the topic with QueueTopic first, and then the queue with WithDeclaredTopic.

// QueueTopic returns a topic's declared config with what CreateQueue gives to a new topic: the mark of its origin, and
// SQS's retention unless the declaration chooses one.
func QueueTopic(declared wire.TopicConfig) wire.TopicConfig {
	c := declared
	c.Attributes = map[string]string{originAttribute: Subscription}
	maps.Copy(c.Attributes, declared.Attributes)
	if !ChoosesRetention(declared) {
		c.Retention = &wire.Retention{Age: new(float64(defaultRetention)), Consumed: new(KeepDeleted.Seconds())}
	}
	return c
}

// ChoosesRetention reports whether a topic's declared config says which messages to keep.
func ChoosesRetention(declared wire.TopicConfig) bool {
	return declared.Retention != nil || declared.Compaction != nil && *declared.Compaction != wire.CompactionNone
}

type declaredTopicKey struct{}

// WithDeclaredTopic returns a context for in-process requests in which CreateQueue changes only those settings of the
// topic that the queue's attributes name.
func WithDeclaredTopic(ctx context.Context) context.Context {
	return context.WithValue(ctx, declaredTopicKey{}, true)
}

func hasDeclaredTopic(ctx context.Context) bool { return ctx.Value(declaredTopicKey{}) != nil }
