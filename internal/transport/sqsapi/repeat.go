package sqsapi

import (
	"fmt"
	"maps"

	"github.com/spillway-mq/spillway/internal/lib/awsarn"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/sqsqueue"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Frameworks set up their queues at each start. A sender or consumer may make those calls if they would change nothing, so
// that it needs no right to purge or delete.

// isRepeatable reports whether the action honors request.denied.
func (a *action) isRepeatable() bool {
	switch a.name {
	case "SetQueueAttributes", "TagQueue", "UntagQueue":
		return true
	}
	return false
}

// executeOrRepeat executes a management action. If the caller may not make the change, the action runs again without
// writing, and succeeds if the queue already is as requested.
func (c *request) executeOrRepeat() error {
	err := c.execute()
	if !queue.Is(err, queue.KindDenied) || !c.action.isRepeatable() {
		return err
	}
	repeat := *c.action
	repeat.rights = []rest.Right{rest.RightProduce, rest.RightSend, rest.RightConsume}
	repeat.lookup = fresh
	c.action, c.denied = &repeat, err
	c.out.Buf = c.out.Buf[:0]
	if err := c.execute(); err == nil || !c.errorOf(err).SenderFault() || queue.Is(err, queue.KindThrottled) {
		return err
	}
	return c.denied
}

// refuseChange adds the difference that a repeated call has found to its error.
func (c *request) refuseChange(what string) error {
	c.denied = errAccessDenied.with("%s. The key may only repeat the queue's current settings, and this call would change %s.", c.errorOf(c.denied).Message, what)
	return c.denied
}

// repeatAttributes compares attributes with those that the caller can see, so that it cannot guess a hidden name.
func (c *request) repeatAttributes(set attributes) error {
	name, err := c.firstDifference(c.q, set)
	if err != nil || name == "" {
		return err
	}
	return c.refuseChange(c.describeDifference(name, set))
}

// describeDifference returns the name of an attribute that differs. A policy that names a hidden queue always does, so the
// caller is told which right it needs.
func (c *request) describeDifference(name string, set attributes) string {
	var queues []string
	switch name {
	case attrRedrive:
		queues = []string{awsarn.RedriveTarget(set[name])}
	case attrRedriveAllow:
		queues = awsarn.RedriveSources(set[name])
	}
	for _, arn := range queues {
		if other := awsarn.QueueName(arn); other != "" && !c.token.Scope().Covers(other) {
			return fmt.Sprintf("%s, or the key cannot compare it because it has no right on the queue %q", name, other)
		}
	}
	return name
}

// repeatEdit applies an edit of the tags to a copy, and compares the result.
func (c *request) repeatEdit(edit func(*record.SQSQueue) error) error {
	config := c.q.sub.SubscriptionConfig
	before := sqsSettings(&config)
	switch err := sqsqueue.EditSettings(&config, edit); {
	case err != nil:
		return err
	case !maps.Equal(config.SQS.Tags, before.Tags):
		return c.refuseChange("its tags")
	}
	return nil
}
