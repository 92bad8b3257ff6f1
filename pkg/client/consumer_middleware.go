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
type handlerDeadline struct {
	// at is set while the handler runs. missed is the deadline of its last call, if that has returned after it.
	at, missed atomic.Pointer[time.Time]
}

func (d *handlerDeadline) begin(at time.Time) {
	d.missed.Store(nil)
	d.at.Store(&at)
}

func (d *handlerDeadline) end() {
	if d.hasPassed() {
		d.missed.Store(d.at.Load())
	}
	d.at.Store(nil)
}

// exceededAt returns when the handler has timed out, or nil.
func (d *handlerDeadline) exceededAt() *time.Time {
	if at := d.at.Load(); at != nil && !time.Now().Before(*at) {
		return at
	}
	return d.missed.Load()
}

// hasPassed reports whether the handler has timed out, and is still running.
func (d *handlerDeadline) hasPassed() bool {
	at := d.at.Load()
	return at != nil && !time.Now().Before(*at)
}

// withTimeout cancels next after the timeout. It still waits for next to return, because the following message with the
// same key must not start earlier.
func withTimeout(next Handler, timeout time.Duration) Handler {
	timedOut := fmt.Errorf("%w after %v", ErrHandlerTimeout, timeout)
	return func(ctx context.Context, m *Received) error {
		deadline := time.Now().Add(timeout)
		ctx, cancel := context.WithDeadlineCause(ctx, deadline, timedOut)
		defer cancel()
		if m.result != nil { // middleware may pass on a message of its own
			m.result.deadline.begin(deadline)
			defer m.result.deadline.end()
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
