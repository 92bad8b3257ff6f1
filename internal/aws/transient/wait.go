package transient

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	awsmiddleware "github.com/aws/aws-sdk-go-v2/aws/middleware"
	"github.com/aws/smithy-go/middleware"
	smithyhttp "github.com/aws/smithy-go/transport/http"

	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// WaitOptions are the arguments of Wait.
type WaitOptions struct {
	// Limit is how long one call is repeated. Backoff is the pause between its attempts, before jitter.
	Limit   time.Duration
	Backoff queue.Backoff
	// Notify gets a line for the user when a call begins to wait, and then once a minute. It may be called concurrently.
	Notify func(string)
}

const notifyInterval = time.Minute

// Wait returns a copy of cfg whose clients repeat a call while its error is transient, after the SDK's own quick
// attempts have failed. The request is resent unchanged, with the same idempotency token.
//
// Until AWS has responded once, a network error is returned at once, because a wrong endpoint is its likelier cause.
func Wait(cfg aws.Config, o WaitOptions) aws.Config {
	w := &waiter{WaitOptions: o}
	cfg.APIOptions = append(slices.Clone(cfg.APIOptions), func(stack *middleware.Stack) error {
		return stack.Finalize.Add(middleware.FinalizeMiddlewareFunc("WaitForTransientErrors", w.call), middleware.Before)
	})
	return cfg
}

type interruptKey struct{}

// WithoutCancel is context.WithoutCancel for a call that must not be abandoned in transit. The end of ctx still ends the
// wait between two attempts.
func WithoutCancel(ctx context.Context) context.Context {
	return context.WithValue(context.WithoutCancel(ctx), interruptKey{}, ctx)
}

type waiter struct {
	WaitOptions
	reached atomic.Bool
}

func (w *waiter) call(
	ctx context.Context, in middleware.FinalizeInput, next middleware.FinalizeHandler,
) (out middleware.FinalizeOutput, metadata middleware.Metadata, err error) {
	request, ok := in.Request.(*smithyhttp.Request)
	if !ok {
		return next.HandleFinalize(ctx, in)
	}
	waiting := ctx
	if interruptible, ok := ctx.Value(interruptKey{}).(context.Context); ok {
		waiting = interruptible
	}
	deadline := time.Now().Add(w.Limit)
	var notified time.Time
	retry := backoff.Retry{Delay: w.Backoff, Jitter: jitter}
	for range retry.Attempts(waiting) {
		in.Request = request.Clone()
		out, metadata, err = next.HandleFinalize(ctx, in)
		if !w.shouldWait(ctx, err) || !time.Now().Before(deadline) {
			return out, metadata, err
		}
		if rewindErr := request.RewindStream(); rewindErr != nil {
			return out, metadata, errors.Join(err, rewindErr)
		}
		if time.Since(notified) >= notifyInterval {
			notified = time.Now()
			w.Notify(fmt.Sprintf("waiting up to %s for %s %s: %s", time.Until(deadline).Round(time.Second),
				awsmiddleware.GetServiceID(ctx), awsmiddleware.GetOperationName(ctx), Describe(err)))
		}
	}
	if errors.Is(waiting.Err(), context.Canceled) {
		err = context.Cause(waiting) // after a deadline, AWS's error says more
	}
	return out, metadata, err
}

func (w *waiter) shouldWait(ctx context.Context, err error) bool {
	status, code := responseOf(err)
	if err == nil || status != 0 {
		w.reached.Store(true)
	}
	if code == "LimitExceededException" && awsmiddleware.GetServiceID(ctx) == "CloudFormation" {
		return false // here the code means a quota, such as that of stacks, and not a rate
	}
	return ctx.Err() == nil && Is(err) && (w.reached.Load() || errors.Is(err, ErrCredentials))
}

func jitter(d time.Duration) time.Duration {
	return d/2 + rand.N(d/2+1) // #nosec G404 -- jitter needs no secrecy
}
