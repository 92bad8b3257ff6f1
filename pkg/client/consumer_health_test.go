package client

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func TestHealth(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := newFake(t)
		var current atomic.Value
		current.Store(fault{delay: 2 * time.Second, lostBefore: true})
		s.faults = func(string, int) fault { return current.Load().(fault) }
		finish := make(chan struct{})
		r := consume(t, s, ConsumerOptions{Parallelism: 1, Prefetch: 2, HandlerTimeout: 5 * time.Second}, func(context.Context, *Received) error {
			<-finish
			return nil
		})
		expect := func(after time.Duration, want ConsumerHealth) {
			t.Helper()
			time.Sleep(after)
			got := r.consumer.Health()
			if errors.Is(got.Err, want.Err) {
				got.Err = want.Err
			}
			if got != want {
				t.Errorf("got %+v, want %+v", got, want)
			}
		}
		expect(time.Second, ConsumerHealth{State: ConsumerNotStarted})
		for range 2 { // an outage at the start, and a later one
			current.Store(fault{lostBefore: true})
			expect(20*time.Second, ConsumerHealth{State: ConsumerRetrying, Err: errLost})
			current.Store(fault{})
			expect(6*time.Second, ConsumerHealth{State: ConsumerRunning, Healthy: true})
		}
		s.publish(3)
		expect(time.Second, ConsumerHealth{State: ConsumerRunning, Healthy: true, Active: 1, Waiting: 2})
		expect(5*time.Second, ConsumerHealth{State: ConsumerStalled, Active: 1})
		r.cancel()
		expect(time.Second, ConsumerHealth{State: ConsumerStopping, Active: 1})
		close(finish)
		r.mustStop()
		expect(0, ConsumerHealth{State: ConsumerStopped})

		run := func() { r.done <- r.consumer.Run(t.Context(), succeed) }
		current.Store(fault{status: 401, code: queue.CodeUnauthorized})
		run()
		expect(0, ConsumerHealth{State: ConsumerFailed, Err: <-r.done})
		current.Store(fault{})
		go run()
		r.until("a run after a failure consumes", allDone(3))
		expect(0, ConsumerHealth{State: ConsumerRunning, Healthy: true})
		t.Cleanup(func() { <-r.done }) //nolint:errcheck // this only waits for the run
	})
}
