package client

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"slices"
	"sync/atomic"
	"time"
)

// Middleware wraps a Handler, for example to log or measure its calls. See ConsumerOptions.Middleware. The wrapper's
// result decides what happens to the message, so nil acknowledges it even if next has not been called or is still running.
type Middleware func(next Handler) Handler

// ErrHandlerTimeout is the context.Cause of a handler's context, and the error of its attempt, when the handler exceeds
// ConsumerOptions.HandlerTimeout.
var ErrHandlerTimeout = errors.New("handler timed out")

// wrapHandler adds the timeout, the middleware and the tracer to a handler. The timeout is innermost and every layer
// recovers its own panics, so that the layers around it see both as ordinary errors.
func (c *Consumer) wrapHandler(h Handler) Handler {
	return c.client.withTracer(c.topic, c.subscription, withMiddleware(recordCompletion(h), c.options.HandlerTimeout, c.options.Middleware))
}

func withMiddleware(h Handler, timeout time.Duration, middleware []Middleware) Handler {
	h = recoverPanics(h)
	if timeout > 0 {
		h = withTimeout(h, timeout)
	}
	if len(middleware) > 0 {
		h = discardResultOnFailure(h)
	}
	for _, wrap := range slices.Backward(middleware) {
		h = recoverPanics(wrap(h))
	}
	return h
}

func (c *Client) withTracer(topic, subscription string, h Handler) Handler {
	if c.tracer == nil {
		return h
	}
	if t, ok := c.tracer.(ResultTracer); ok {
		h = traceResults(t, h)
	}
	return recoverPanics(c.tracer.TraceHandler(topic, subscription, h))
}

// recoverPanics converts a panic of next to a *PanicError.
func recoverPanics(next Handler) Handler {
	return func(ctx context.Context, m *Received) (err error) {
		defer func() {
			if v := recover(); v != nil {
				err = &PanicError{Value: v, Stack: debug.Stack()}
			}
		}()
		return next(ctx, m)
	}
}

// handlerDeadline shows when a running handler exceeds HandlerTimeout.
type handlerDeadline struct{ at atomic.Pointer[time.Time] }

type deadlineKey struct{}

// withDeadlineOf returns a context whose handlers publish their deadline in d.
func withDeadlineOf(ctx context.Context, d *handlerDeadline) context.Context {
	return context.WithValue(ctx, deadlineKey{}, d)
}

func (d *handlerDeadline) hasPassed() bool {
	at := d.at.Load()
	return at != nil && time.Now().After(*at)
}

// withTimeout cancels next after the timeout. It still waits for next to return, because the following message with the
// same key must not start earlier.
func withTimeout(next Handler, timeout time.Duration) Handler {
	timedOut := fmt.Errorf("%w after %v", ErrHandlerTimeout, timeout)
	return func(ctx context.Context, m *Received) error {
		ctx, cancel := context.WithTimeoutCause(ctx, timeout, timedOut)
		defer cancel()
		deadline := time.Now().Add(timeout)
		if d, ok := ctx.Value(deadlineKey{}).(*handlerDeadline); ok {
			d.at.Store(&deadline)
			defer d.at.Store(nil)
		}
		err := next(ctx, m)
		cause := context.Cause(ctx)
		// A claim that was lost first hides the timeout, and nil could then acknowledge the message late.
		hidden := err == nil && errors.Is(cause, ErrClaimLost) && time.Now().After(deadline)
		if hidden || errors.Is(cause, timedOut) && !overridesTimeout(err) {
			return timedOut
		}
		return err
	}
}

// overridesTimeout reports whether a handler's error is kept although the handler timed out: it is a panic, or it says
// what should happen to the message.
func overridesTimeout(err error) bool {
	return hasType[*RetryError](err) || hasType[*DeadLetterError](err) || hasType[*StopError](err) || hasType[*PanicError](err)
}

func hasType[E error](err error) bool {
	_, ok := errors.AsType[E](err)
	return ok
}
