package sqsapi

import (
	"log/slog"
	"time"

	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/sqsqueue"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// cooldown is how long SQS rejects a second purge, or reuse of a deleted queue's name.
	cooldown = time.Minute
	// deletedQueues takes the place of the topic ID in the records of deletions, which are keyed by queue name.
	deletedQueues queue.TopicID = "sqs-deleted"
	purgeToken    string        = "sqs-purge"
)

func (c *request) deleteQueue() (err error) {
	if c.q.m.Via != "" {
		return errUnsupported.with("%s is a link; delete the queue by its own name.", c.q.name)
	}
	warning := c.spaceWarning()
	if c.q.rules().OwnsTopic() {
		err = c.Topics.Delete(c.ctx, c.q.name)
	} else {
		err = c.Topics.DeleteSubscription(c.ctx, c.q.name, Subscription)
	}
	if err == nil {
		c.startCooldown(deletedQueues, c.q.name)
		c.warn(warning)
	}
	return err
}

func (c *request) checkNotJustDeleted(name string) error {
	if len(name) > queue.MaxNameBytes {
		return nil
	}
	return c.checkCooldown(deletedQueues, name,
		errDeletedRecently.with("You must wait 60 seconds after deleting a queue before you can create another with the same name."))
}

func (c *request) purgeQueue() error {
	err := c.checkCooldown(c.q.m.ID(), purgeToken,
		errPurgeInProgress.with("Only one PurgeQueue operation on %s is allowed every 60 seconds.", c.q.name))
	warning := c.spaceWarning()
	purge := sqsqueue.Purge{Queue: c.q.rules(), Backlog: c.Backlog, Delayed: c.Delay, Deletes: c.q.rules().OwnsTopic()}
	if err == nil && rest.IsAudited(c.x.Writer) {
		c.auditPurgedCount(purge)
	}
	if err == nil {
		err = purge.Run(c.ctx)
	}
	if err == nil {
		c.startCooldown(c.q.m.ID(), purgeToken)
		c.warn(warning)
	}
	return err
}

// auditPurgedCount adds the number of the queue's messages to the log line of a purge. A failure to count must not stop the purge.
func (c *request) auditPurgedCount(purge sqsqueue.Purge) {
	n, more, err := purge.Count(c.ctx)
	if err != nil {
		rest.AddAuditDetails(c.x.Writer, "count_error", string(queue.CodeOf(err)))
		return
	}
	rest.AddPurgedCount(c.x.Writer, n, more)
}

// spaceWarning returns what will keep the queue's bodies on a disk that is short of space, or "".
func (c *request) spaceWarning() string {
	if c.q.rules().OwnsTopic() {
		return c.TopicSpaceWarning(c.ctx, c.q.name)
	}
	return c.SubscriptionSpaceWarning()
}

// warn adds a warning, unless it is empty, to the response. It also logs it, because SQS clients do not show the header.
func (c *request) warn(warning string) {
	if warning != "" {
		rest.AddWarning(c.x.Writer, warning)
		c.Logger.LogAttrs(c.ctx, slog.LevelWarn, "space is not freed at once", slog.String("topic", c.q.name), slog.String("warning", warning))
	}
}

func (c *request) checkCooldown(topic queue.TopicID, token string, rejection error) error {
	if c.NoCooldown {
		return nil
	}
	attempt, err := c.getAttempt(topic, token)
	if err != nil || attempt == nil || attempt.Created > c.Clock.Millis().Add(queue.ClockSlack) { // stored by a clock that was ahead
		return err
	}
	return rejection
}

// startCooldown runs last, so that the cooldown never blocks the retry of a failed request.
// Nothing depends on the cooldown, so a failure to store it is ignored.
func (c *request) startCooldown(topic queue.TopicID, token string) {
	if !c.NoCooldown {
		_ = c.putAttempt(topic, token, nil, cooldown)
	}
}
