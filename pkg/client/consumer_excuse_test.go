package client

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// excuses returns the count_delivery of the extensions so far.
func (s *fakeServer) excuses() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return fmt.Sprint(s.countsExpiry)
}

// The handler ignores its context for an hour, and the stop comes after a minute.
func TestStopExcusesRunningJobs(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		options     ConsumerOptions
		lost        int // extensions after the stop
		soon, later string
		took        time.Duration
		deadLetters bool
	}{
		"by default the job finishes": {soon: "[false]", later: "[false]", took: 59 * time.Minute},
		"the first requests are lost": {lost: 5, soon: "[false]", later: "[false]", took: 59 * time.Minute},
		"it ignores the drain timeout": {
			options: ConsumerOptions{DrainTimeout: time.Minute, HandlerTimeout: 2*time.Minute + time.Second},
			soon:    "[false]", later: "[false]", took: time.Minute + cancelGrace,
		},
		"it had timed out": {
			options: ConsumerOptions{DrainTimeout: time.Minute, HandlerTimeout: time.Second},
			soon:    "[]", later: "[]", took: time.Minute + cancelGrace, deadLetters: true,
		},
		"it times out during the stop": {
			options: ConsumerOptions{HandlerTimeout: 2 * time.Minute},
			soon:    "[false]", later: "[false]", took: 59 * time.Minute,
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			faketime.Test(t, func(t *testing.T) {
				s := newFake(t)
				s.maxDeliveries, s.visibility = 1, 10*time.Minute
				s.fill(1)
				s.faults = func(op string, n int) fault { return fault{lostBefore: op == "extend" && n <= row.lost} }
				r := consume(t, s, row.options, func(context.Context, *Received) error {
					time.Sleep(time.Hour)
					return nil
				})
				time.Sleep(time.Minute)
				began := time.Now()
				soon := make(chan string, 1)
				time.AfterFunc(5*time.Second, func() { soon <- s.excuses() })
				r.mustStop()
				if got, took := <-soon, time.Since(began).Round(time.Second); got != row.soon || s.excuses() != row.later || took != row.took {
					t.Errorf("got %s, then %s, and the end after %v, want %s, %s and %v", got, s.excuses(), took, row.soon, row.later, row.took)
				}
				var failure *MessageError
				if reported := errors.As(errors.Join(r.errors()...), &failure) && failure.DeadLettered; reported != row.deadLetters {
					t.Errorf("got the errors %v, want a dead letter: %t", r.errors(), row.deadLetters)
				}
				time.Sleep(time.Hour)
			})
		})
	}
}

func TestStopWaitsForTheAckOfAFinishedJob(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s := newFake(t)
		s.visibility = time.Hour
		s.fill(1)
		var away atomic.Bool
		s.faults = func(string, int) fault { return fault{lostBefore: away.Load()} }
		r := consume(t, s, ConsumerOptions{Parallelism: 1}, func(context.Context, *Received) error {
			away.Store(true)
			time.AfterFunc(time.Minute, func() { away.Store(false) })
			time.Sleep(2 * time.Second)
			return nil
		})
		time.Sleep(time.Second)
		r.mustStop()
		if s.inFlight != 0 || len(s.ready) != 0 {
			t.Errorf("%d messages are in flight and %d ready, want an ack after the outage", s.inFlight, len(s.ready))
		}
	})
}

func TestLastAttemptIsExcusedWhileItWaitsToRunAlone(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s := newFake(t)
		s.runAlone = map[queue.Offset]bool{1: true}
		s.fill(1)
		atStart := make(chan string, 1)
		r := consume(t, s, ConsumerOptions{}, func(_ context.Context, m *Received) error {
			if m.RunAlone {
				atStart <- s.excuses()
			} else {
				time.Sleep(time.Hour)
			}
			return nil
		})
		time.Sleep(time.Second)
		s.publish(1)
		time.Sleep(time.Minute)
		if waiting, started := s.excuses(), <-atStart; waiting != "[false]" || started != "[false true]" {
			t.Errorf("got %s while it waited and %s at its start, want [false] and [false true]", waiting, started)
		}
		r.mustStop()
	})
}
