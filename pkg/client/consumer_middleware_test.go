package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func TestHandlerTimeout(t *testing.T) {
	const timedOut = "handler timed out after 2s"
	for name, row := range map[string]struct {
		result error
		reason string
		delay  float64
	}{
		"context error": {context.DeadlineExceeded, timedOut, 1},
		"late success":  {nil, timedOut, 1},
		"retry after":   {RetryAfter(3*time.Second, errors.New("later")), "later", 3},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				s := newFake(t)
				s.fill(1)
				r := consume(t, s, ConsumerOptions{HandlerTimeout: 2 * time.Second}, func(ctx context.Context, m *Received) error {
					if m.Attempt > 1 {
						return nil
					}
					began := time.Now()
					<-ctx.Done()
					if took := time.Since(began); took != 2*time.Second || !errors.Is(context.Cause(ctx), ErrHandlerTimeout) {
						t.Errorf("canceled after %v with %v", took, context.Cause(ctx))
					}
					return row.result
				})
				r.until("done", allDone(1))
				if err := r.stop(); err != nil {
					t.Error(err)
				}
				if !slices.Equal(s.releaseDelays(), []float64{row.delay}) || s.releases[0].Reason != row.reason || s.releases[0].CountDelivery != nil {
					t.Errorf("released %+v with delays %v", s.releases, s.releaseDelays())
				}
			})
		})
	}
}

// Middleware runs outermost first, and sees the timeouts and panics of the layers inside it as errors.
func TestMiddleware(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := newFake(t)
		s.fill(1)
		var calls []string
		outer := func(next Handler) Handler {
			return func(ctx context.Context, m *Received) error {
				err := next(ctx, m)
				calls = append(calls, fmt.Sprint("outer: ", err))
				return err
			}
		}
		inner := func(next Handler) Handler {
			return func(ctx context.Context, m *Received) error {
				if m.Attempt == 3 {
					panic("in middleware")
				}
				calls = append(calls, fmt.Sprint("inner: ", next(ctx, m)))
				if m.Attempt < 3 {
					return errors.New("replaced")
				}
				return nil
			}
		}
		o := ConsumerOptions{Middleware: []Middleware{outer, inner}, HandlerTimeout: time.Second, Limit: 4}
		r := consume(t, s, o, func(ctx context.Context, m *Received) error {
			switch m.Attempt {
			case 1:
				<-ctx.Done()
			case 2:
				panic("in handler")
			}
			return nil
		})
		if err := <-r.done; err != nil {
			t.Error(err)
		}
		want := []string{
			"inner: handler timed out after 1s", "outer: replaced",
			"inner: handler panicked: in handler", "outer: replaced",
			"outer: handler panicked: in middleware",
			"inner: <nil>", "outer: <nil>",
		}
		if !slices.Equal(calls, want) || len(s.done) != 1 {
			t.Errorf("got %q and %d done, want %q", calls, len(s.done), want)
		}
	})
}

func TestInvalidHandlerOptions(t *testing.T) {
	for field, o := range map[string]ConsumerOptions{"handler_timeout": {HandlerTimeout: -1}, "middleware": {Middleware: []Middleware{nil}}} {
		_, err := NewConsumer(newFake(t).client(Options{}), "orders", "billing", o)
		if invalid, ok := errors.AsType[*queue.Error](err); !ok || invalid.Field != field {
			t.Errorf("got %v, want an error about %s", err, field)
		}
	}
}
