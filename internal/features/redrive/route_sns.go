package redrive

import (
	"context"
	"fmt"

	"github.com/spillway-mq/spillway/internal/features/reroute"
	"github.com/spillway-mq/spillway/internal/lib/awsarn"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// oldSNSDeadLetters is the advice for a queue's messages that do not say where they failed.
const oldSNSDeadLetters = "SNS dead letters from older versions have no source: move them to the subscriber's queue, or receive them with an SQS client"

// routeToSubscriber is routeToOrigin for a dead letter that an SNS subscriber of the given topic has written.
func (mv *mover) routeToSubscriber(ctx context.Context, topic queue.TopicID, from origin) (to reroute.Destination, err error) {
	if to.Topic, err = mv.openDestination(ctx, from.topic, topic); err != nil {
		return to, err
	}
	to.Subscription = from.subscription
	skip := func(code queue.Code, why string) error {
		return &permanentError{code, fmt.Sprintf("the SNS subscription %q of the topic %q %s", from.subscription, to.Topic.Name, why)}
	}
	sub := to.Topic.Subscriptions[from.subscription]
	switch {
	case sub == nil || sub.Trigger == nil || sub.Trigger.SNS.Protocol == "":
		return to, skip(queue.CodeSubscriptionNotFound, "no longer exists; subscribe its endpoint again, or name a queue to move the message to")
	case sub.Trigger.PendingConfirmation():
		return to, skip(queue.CodeConflict, "would discard the message until its endpoint confirms it")
	}
	// Without a dead-letter queue, a message that fails again would be dropped. This also excludes the queue's forks.
	feeds, err := mv.isRedriveTopic(ctx, awsarn.QueueName(awsarn.RedriveTarget(sub.Trigger.SNS.RedrivePolicy)))
	if err != nil {
		return to, err
	}
	if !feeds {
		return to, skip(queue.CodeSubscriptionNotFound, "does not send its dead letters here; set its RedrivePolicy, or name a queue to move the message to")
	}
	return to, nil
}

// isRedriveTopic reports whether a name, which may be empty, leads to the topic that has the dead letters.
func (mv *mover) isRedriveTopic(ctx context.Context, name string) (bool, error) {
	if !validTopicName(name) {
		return false, nil
	}
	m, err := mv.Catalog.Open(ctx, name)
	if queue.Is(err, queue.KindNotFound) {
		return false, nil
	}
	return err == nil && m.ID() == mv.request.Topic, err
}

func validTopicName(name string) bool { return queue.ValidateTopicName("", name) == nil }
