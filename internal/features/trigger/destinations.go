package trigger

import (
	"context"
	"errors"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/lib/awsarn"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// DestinationState says whether a topic to which a trigger appends would accept messages. It is zero if the trigger has no
// such destination.
type DestinationState struct {
	// Topic is set if the destination is usable. Queue says that it must be an SQS queue.
	Topic *catalog.Map
	Queue bool
	// Rejection completes the sentence "the queue ..." or "the destination ..." if it is unusable. It names no topic.
	Rejection string
	// Damaged says that the rejection is due to damaged records, so deliveries are retried.
	Damaged bool
}

// CheckDestinations returns the state of a forward's destination or an SNS subscriber's queue, and that of the queue of its
// RedrivePolicy. It adds their rejections to the health of t, which describes sub's trigger. It uses the cache of topics.
func (s *Service) CheckDestinations(ctx context.Context, sub *record.Subscription, t *Trigger) (to, dead DestinationState, err error) {
	// A suspended trigger delivers nothing, and its destinations may belong to another tenant than its topic.
	if t.Suspended() {
		return to, dead, nil
	}
	name, subject := sub.Trigger.Topic, "the destination "
	if sub.Trigger.SNS.Protocol == "sqs" {
		name, subject = awsarn.QueueName(sub.Trigger.SNS.Endpoint), "the queue "
	}
	if to, err = s.destinationState(ctx, sub, name); err != nil {
		return to, dead, err
	}
	if to.Rejection != "" {
		t.Health.DestinationError = subject + to.Rejection
	}
	dead, err = s.destinationState(ctx, sub, awsarn.QueueName(awsarn.RedriveTarget(sub.Trigger.SNS.RedrivePolicy)))
	if dead.Rejection != "" {
		t.Health.DeadLetterQueueError = "the dead-letter queue " + dead.Rejection
	}
	return to, dead, err
}

func (s *Service) destinationState(ctx context.Context, sub *record.Subscription, name string) (DestinationState, error) {
	if name == "" {
		return DestinationState{}, nil
	}
	state := DestinationState{Queue: sub.Trigger.Topic == ""}
	to, err := (&Forwarder{service: s, sub: sub}).Open(ctx, name)
	if state.Queue {
		state.Rejection, err = QueueRejection(to, err, sub.OrderedByKey())
	} else {
		state.Rejection, err = topicRejection(to, err)
	}
	switch {
	case queue.Is(err, queue.KindCorrupt):
		state.Rejection, state.Damaged = "has damaged records", true
	case err != nil:
		return DestinationState{}, err
	case state.Rejection == "":
		state.Topic = to.Topic
	}
	return state, nil
}

// topicRejection takes the results of Forwarder.Open, and returns why the topic accepts no messages, or "" if it accepts
// them. It returns an error only if the lookup should be retried.
func topicRejection(to *Destination, err error) (string, error) {
	switch {
	case catalog.IsSuspended(err):
		return "is a suspended link", nil
	case queue.Is(err, queue.KindNotFound), queue.Is(err, queue.KindInvalid): // an ARN may have a name that no topic can have
		return "does not exist", nil
	case errors.As(err, new(ScopeError)):
		return "is outside the prefixes of the token that subscribed", nil
	case err != nil:
		return "", err
	case to.Topic.Topic.SealedOrFenced():
		return "is sealed or has an exclusive writer", nil
	}
	return "", nil
}

// QueueRejection takes the results of Forwarder.Open, and returns why the queue accepts no messages from an SNS topic, or ""
// if it accepts them. It returns an error only if the lookup should be retried.
func QueueRejection(to *Destination, openErr error, fifoTopic bool) (string, error) {
	if rejection, err := topicRejection(to, openErr); rejection != "" || err != nil {
		return rejection, err
	}
	switch sub := to.Topic.Subscriptions[record.SQSSubscription]; {
	case sub == nil:
		return "does not exist", to.Topic.DamagedSubscriptions[record.SQSSubscription]
	case to.Topic.Topic.Config.SNS != nil: // messages could circulate forever, because they get no hop count here
		return "is an SNS topic", nil
	case sub.OrderedByKey() && !fifoTopic:
		return "is a FIFO queue, which needs a FIFO topic", nil
	}
	return "", nil
}
