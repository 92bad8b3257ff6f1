package sqsapi

import (
	"log/slog"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// cooldown is how long SQS refuses a second purge, and the name of a deleted queue.
	cooldown = time.Minute
	// deletedQueues stands for the topic in the records of deletions, which go by name.
	deletedQueues queue.TopicID = "sqs-deleted"
	purgeToken    string        = "sqs-purge"
)

// ownsTopic reports whether the topic is there for the queue alone.
func (q sqsQueue) ownsTopic() bool {
	return madeAsQueue(&q.m.Topic.Config) && len(q.m.Subscriptions) == 1
}

func (c *call) deleteQueue() (err error) {
	if c.q.m.Via != "" {
		return errUnsupported.with("%s is a link; delete the queue by its own name.", c.q.name)
	}
	if c.q.ownsTopic() {
		err = c.Topics.Delete(c.ctx, c.q.name)
	} else {
		err = c.Topics.DeleteSubscription(c.ctx, c.q.name, Subscription)
	}
	if err == nil {
		c.removed("deleted", deletedQueues, c.q.name)
	}
	return err
}

func (c *call) checkNotJustDeleted(name string) error {
	if len(name) > queue.MaxNameBytes {
		return nil
	}
	return c.checkCooldown(deletedQueues, name,
		errDeletedRecently.with("You must wait 60 seconds after deleting a queue before you can create another with the same name."))
}

func (c *call) purgeQueue() error {
	err := c.checkCooldown(c.q.m.ID(), purgeToken,
		errPurgeInProgress.with("Only one PurgeQueue operation on %s is allowed every 60 seconds.", c.q.name))
	// The time is taken first: a message that is sent during the purge may survive it, and must then keep its ID.
	var edit func(*topics.SubscriptionConfig) error
	if err == nil && c.q.fifo() {
		edit = c.forgetDedupIDs()
	}
	if err == nil && c.q.ownsTopic() { // delayed messages are the topic's
		_, _, err = c.Delay.Purge(c.ctx, c.q.m.Name)
	}
	if err == nil {
		err = c.Topics.SkipAllAndEdit(c.ctx, c.q.m, Subscription, edit)
	}
	if err == nil {
		c.removed("purged", c.q.m.ID(), purgeToken)
	}
	return err
}

func (c *call) checkCooldown(topic queue.TopicID, token string, refusal error) error {
	if c.NoCooldown {
		return nil
	}
	if record, err := c.recall(topic, token); err != nil || record == nil {
		return err
	}
	return refusal
}

// removed logs who has removed messages, and begins the cooldown. That comes last, so that it never keeps out the repetition of a
// call that failed; and nothing depends on it.
func (c *call) removed(did string, topic queue.TopicID, token string) {
	attrs := []slog.Attr{slog.String("topic", c.q.name), slog.String("subscription", Subscription), slog.String("request_id", c.x.RequestID)}
	if c.token != nil {
		attrs = append(attrs, slog.String("token", c.token.Name))
	}
	if c.Logger.LogAttrs(c.ctx, slog.LevelInfo, did, attrs...); !c.NoCooldown {
		_ = c.remember(topic, token, nil, cooldown)
	}
}
