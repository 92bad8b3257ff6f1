package client

import (
	"context"
	"fmt"
	"time"
)

// A function's handler is canceled a tenth of the remaining time before the deadline, within these bounds, which leaves time to report
// the failure.
const (
	minDeadlineMargin = time.Second
	maxDeadlineMargin = 5 * time.Second
)

// LambdaHandler runs a Handler as the Lambda function of a trigger, in either mode. It implements lambda.Handler of aws-lambda-go, so
// pass it to lambda.Start. It is safe for concurrent use.
type LambdaHandler struct{ target *target }

// NewLambdaHandler returns a Lambda handler that passes each message of a trigger's event to handler. The error is of KindInvalid.
//
// The handler's result has the same effect as in a Consumer, except that Stop only releases the message without counting the delivery.
// Its context ends up to 5 s before the function's deadline, and the attempt then fails with ErrHandlerTimeout. The message has no
// Visible and Expires, and its headers include HeaderHops.
//
// A synchronous trigger's messages are handled one at a time. With ordering, those after a failed one with the same key are skipped.
// An asynchronous trigger's job is started first, so that a duplicate or late event does not reach the handler. The job is not extended
// automatically: see Received.ExtendJob and Received.HandOff.
//
// c needs the right to consume from the subscription. If it is nil, the variables SPILLWAY_ENDPOINT and SPILLWAY_TOKEN configure one, as
// for New. A synchronous trigger needs neither, except to upload a large result, to learn of a cancel, and to report progress while it runs.
func NewLambdaHandler(c *Client, handler Handler, o TargetOptions) (*LambdaHandler, error) {
	t, err := newTarget(c, handler, o)
	if err != nil {
		return nil, err
	}
	return &LambdaHandler{t}, nil
}

// Invoke handles one event. The failure of a handler is reported to Spillway, and is no error of the invocation. Invoke fails with
// ErrInvalidEvent, or if it cannot start or settle a job.
func (h *LambdaHandler) Invoke(ctx context.Context, event []byte) ([]byte, error) {
	messages, err := h.target.decodeEvent(event)
	if err != nil {
		return nil, err
	}
	margin := deadlineMargin(ctx)
	timedOut := fmt.Errorf("%w: the function's timeout is about to end", ErrHandlerTimeout)
	handlers, cancel := beforeDeadline(ctx, margin, timedOut)
	defer cancel()
	if messages[0].jobTimeout == 0 {
		requests, cancel := beforeDeadline(ctx, margin/4, nil) // leave time for the response
		defer cancel()
		return h.target.runBatch(requests, handlers, messages)
	}

	job, err := h.target.start(handlers, messages[0])
	if err != nil {
		return nil, err
	}
	if job != nil {
		err := job.run(ctx, handlers, margin/4)
		// A handler that ignores its context would resume during the next invocation. If it lasts, Lambda ends the process instead.
		// That may be a little after the deadline of ctx.
		<-job.done
		if err != nil {
			return nil, err
		}
	}
	return []byte("null"), nil
}

func deadlineMargin(ctx context.Context) time.Duration {
	deadline, ok := ctx.Deadline()
	if !ok {
		return maxDeadlineMargin
	}
	left := time.Until(deadline)
	return min(max(left/10, minDeadlineMargin), maxDeadlineMargin, left/3)
}

// beforeDeadline returns a context that ends with cause at the given margin before the deadline of ctx, if that has one.
func beforeDeadline(ctx context.Context, margin time.Duration, cause error) (context.Context, context.CancelFunc) {
	deadline, ok := ctx.Deadline()
	if !ok {
		return context.WithCancel(ctx)
	}
	return context.WithDeadlineCause(ctx, deadline.Add(-margin), cause)
}
