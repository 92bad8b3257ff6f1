package target

import (
	"context"
	"errors"
	"fmt"
	"net/http"

	"github.com/spillway-mq/spillway/internal/aws/invoke"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/transport/snsmsg"
)

// functionSubscriber passes the messages of an SNS topic to a Lambda function, at least once. Each batch has one message.
// Like SNS, it invokes the function asynchronously, so retrying a failed handler is Lambda's job.
type functionSubscriber struct {
	*subscriber
	function *function
}

func (t *Targets) functionSubscriber(s *subscriber) (trigger.Target, error) {
	f, err := t.openFunction(s.Endpoint)
	if err != nil {
		return nil, err
	}
	return &functionSubscriber{s, f}, nil
}

// Deliver implements trigger.Target.
func (s *functionSubscriber) Deliver(ctx context.Context, b trigger.Batch) trigger.Result {
	all, err := s.notifications(ctx, &b)
	reject := func(reason string) trigger.Result {
		return s.forwardWithDeadLetters(ctx, &b, all, []trigger.Output{{DropReason: reason}})
	}
	switch maxHops := trigger.ForwarderOf(&b).Source.Subscriptions[b.Subscription].Trigger.MaxHops; {
	case err != nil:
		return trigger.CannotForward(err)
	case len(all) == 0:
		return trigger.Result{NoneDelivered: true}
	case all[0].source.Reference != nil:
		return reject("the message is too large for a notification")
	case b.Hops > maxHops:
		return reject(fmt.Sprintf("the message has passed %d triggers, which suggests that the function publishes to its own topic", maxHops))
	}
	event, err := snsmsg.LambdaEvent(all[0].Body, s.arn(&b), b.Hops)
	if err != nil {
		return reject("the message cannot be converted to an event")
	}
	err = s.function.lambda.SendTraced(ctx, s.function.name, event, lineageOf(all[0].source).Header)
	if err == nil {
		return trigger.Result{}
	}
	if reason := permanentRejection(err); reason != "" {
		return reject(reason)
	}
	return trigger.Result{Err: invokeFailure(ctx, err).Err, Throttled: true} // retried for as long as the topic keeps the message
}

// permanentRejection returns the reason for an error of Invoke that SNS does not retry, or "". The status does not suffice:
// Lambda also responds with 403 if the server's own credentials have expired, which must lose no message.
func permanentRejection(err error) string {
	switch e, ok := errors.AsType[*invoke.ServiceError](err); {
	case !ok:
	case e.Type == "ResourceNotFoundException":
		return "the function does not exist"
	case e.Type == "AccessDeniedException":
		return "the server may not invoke the function"
	case e.Status == http.StatusRequestEntityTooLarge:
		return "the event is too large for an asynchronous invocation"
	case e.Type == "InvalidRequestContentException", e.Type == "RecursiveInvocationException":
		return "Lambda rejects the event with " + e.Type
	}
	return ""
}
