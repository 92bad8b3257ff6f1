package client

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func describeRelease(r wire.ReleaseRequest) string {
	text := map[bool]string{true: "counted", false: "uncounted"}[r.CountDelivery == nil]
	if r.DeadLetter {
		text += " dead letter"
	}
	if r.Delay != nil {
		text += fmt.Sprintf(" after %vs", *r.Delay)
	}
	return text + ": " + r.Reason
}

// The stop comes after a second.
func TestStopExcusesFailures(t *testing.T) {
	t.Parallel()
	killed := errors.New("child killed")
	for name, row := range map[string]struct {
		takes, timeout time.Duration
		err            error
		want           string
	}{
		"long before":       {takes: 800 * time.Millisecond, err: killed, want: "counted after 1s: child killed"},
		"just before":       {takes: 950 * time.Millisecond, err: killed, want: "uncounted after 0s: child killed"},
		"after":             {takes: time.Minute, err: killed, want: "uncounted after 0s: child killed"},
		"a delay":           {takes: time.Minute, err: RetryAfter(time.Hour, killed), want: "uncounted after 3600s: child killed"},
		"a dead letter":     {takes: time.Minute, err: DeadLetter(killed), want: "counted dead letter: child killed"},
		"a timeout before":  {takes: time.Minute, timeout: 950 * time.Millisecond, want: "counted after 1s: handler timed out after 950ms"},
		"a timeout after":   {takes: time.Minute, timeout: 2 * time.Second, want: "uncounted after 0s: handler timed out after 2s"},
		"a delayed timeout": {takes: time.Minute, timeout: time.Millisecond, err: RetryAfter(0, killed), want: "counted after 0s: child killed"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			faketime.Test(t, func(t *testing.T) {
				s := newFake(t)
				s.maxDeliveries = 1
				s.fill(1)
				var deadLetters bool
				o := ConsumerOptions{HandlerTimeout: row.timeout, OnResult: func(m *Received, err error) { deadLetters = m.DeadLetters(err) }}
				r := consume(t, s, o, func(context.Context, *Received) error {
					time.Sleep(row.takes)
					return row.err
				})
				time.Sleep(time.Second)
				r.mustStop()
				if got := describeRelease(s.releases[0]); got != row.want || deadLetters != (row.want[0] == 'c') {
					t.Errorf("got %q and DeadLetters %t, want %q", got, deadLetters, row.want)
				}
			})
		})
	}
}

func TestHandlerSeesTheStop(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s := newFake(t)
		s.fill(1)
		began := time.Now()
		r := consume(t, s, ConsumerOptions{}, func(ctx context.Context, m *Received) error {
			<-m.Stopping()
			if took := time.Since(began); took != time.Minute {
				t.Errorf("got the stop after %v", took)
			}
			return ctx.Err()
		})
		time.Sleep(time.Minute)
		r.mustStop()
		if !s.done[0] {
			t.Error("the handler's context has ended with the stop")
		}
	})
}

// The end of a run at its Limit is no stop, even where the sources share it.
func TestFailuresWaitForAStopWithoutTheirSlot(t *testing.T) {
	t.Parallel()
	for _, priority := range []bool{false, true} {
		faketime.Test(t, func(t *testing.T) {
			s := newFake(t)
			s.fill(200)
			c, o := s.client(Options{}), ConsumerOptions{Parallelism: 1, Limit: 200}
			consumer, err := NewConsumer(c, "orders", "billing", o)
			if priority {
				consumer, err = NewPriorityConsumer(c, []Source{{Topic: "orders", Subscription: "billing"}}, o)
			}
			began := time.Now()
			if err == nil {
				err = consumer.Run(t.Context(), func(context.Context, *Received) error { return errLost })
			}
			if took := time.Since(began); err != nil || took > 2*stopGrace || len(s.releases) == 0 {
				t.Errorf("got %v and %d releases after %v", err, len(s.releases), took)
			}
			for _, release := range s.releases {
				if got := describeRelease(release); got != "counted after 1s: connection reset" {
					t.Errorf("priority %t: got the release %q", priority, got)
				}
			}
		})
	}
}
