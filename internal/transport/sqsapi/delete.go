package sqsapi

import (
	"log/slog"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// cooldown is how long SQS rejects a second purge, or reuse of a deleted queue's name.
	cooldown = time.Minute
	// deletedQueues takes the place of the topic ID in the records of deletions, which are keyed by queue name.
	deletedQueues queue.TopicID = "sqs-deleted"
	purgeToken    string        = "sqs-purge"
	// maxLoggedDelayed bounds how many delayed messages are counted for the log, because the purge waits for the count.
	maxLoggedDelayed = 10_000
)

// ownsTopic reports whether the topic exists only for the queue.
func (q sqsQueue) ownsTopic() bool {
	return createdAsQueue(&q.m.Topic.Config) && len(q.m.Subscriptions)+len(q.m.DamagedSubscriptions) == 1
}

func (c *request) deleteQueue() (err error) {
	if c.q.m.Via != "" {
		return errUnsupported.with("%s is a link; delete the queue by its own name.", c.q.name)
	}
	warning := c.spaceWarning()
	if c.q.ownsTopic() {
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
	if err == nil && rest.IsAudited(c.x.Writer) {
		c.auditPurgedCount()
	}
	// Take the time first: a message that is sent during the purge may survive it, and must then keep its deduplication
	// ID.
	var edit func(*topics.SubscriptionConfig) error
	if err == nil && c.q.fifo() {
		edit = c.forgetDedupIDs()
	}
	// On SQS a purge also deletes the messages in flight, which frees their groups at once. The claims stay only for what SQS
	// does not have: the jobs of a trigger, and a limit per key.
	keepsClaims := c.q.sub.Trigger != nil || c.q.sub.MaxInFlightPerKey > 0
	switch {
	case err != nil:
	case c.q.ownsTopic() && keepsClaims && c.q.sub.TracksKeys(): // a message must stay stored for its claim to hold its key
		if err = c.Delay.PurgeDelayed(c.ctx, c.q.m.Name); err == nil {
			_, err = c.Backlog.PurgeAndEdit(c.ctx, c.q.m.Name, Subscription, edit)
		}
	case c.q.ownsTopic(): // delayed messages belong to the topic
		_, _, err = c.Delay.Purge(c.ctx, c.q.m.Name, topics.Restart{Subscription: Subscription, KeepsClaims: keepsClaims, Edit: edit})
	case keepsClaims:
		_, err = c.Backlog.PurgeAndEdit(c.ctx, c.q.m.Name, Subscription, edit)
	default:
		err = c.Topics.SkipAllAndEdit(c.ctx, c.q.m, Subscription, edit)
	}
	if err == nil {
		c.startCooldown(c.q.m.ID(), purgeToken)
		c.warn(warning)
	}
	return err
}

// auditPurgedCount adds the number of the queue's messages to the log line of a purge. The count of Delay.Purge does not fit,
// because it includes deleted messages that the topic still stores. A failure to count must not stop the purge.
func (c *request) auditPurgedCount() {
	st, err := c.Backlog.StatusOf(c.ctx, c.q.m, c.q.sub, backlog.StatusReads)
	delayed, more := 0, false
	if err == nil && c.q.ownsTopic() {
		delayed, more, err = c.Delay.Count(c.ctx, c.q.m.Name, maxLoggedDelayed)
	}
	if err != nil {
		rest.AddAuditDetails(c.x.Writer, "count_error", string(queue.CodeOf(err)))
		return
	}
	rest.AddPurgedCount(c.x.Writer, st.Ready+st.InFlight+st.Delayed+uint64(delayed), more)
}

// spaceWarning returns what will keep the queue's bodies on a disk that is short of space, or "".
func (c *request) spaceWarning() string {
	if c.q.ownsTopic() {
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
