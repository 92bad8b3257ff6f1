package client

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// releaseDelays returns the delay of each release request in seconds, or -1 if it has none.
func (s *fakeServer) releaseDelays() (delays []float64) {
	for _, release := range s.releases {
		if release.Delay == nil {
			delays = append(delays, -1)
		} else {
			delays = append(delays, *release.Delay)
		}
	}
	return delays
}

// The handler fails three times. StopWhenEmpty waits for the retries after the default backoff.
func TestDefaultBackoff(t *testing.T) {
	failure := errors.New("not now")
	for name, row := range map[string]struct {
		options       ConsumerOptions
		backoff       []float64
		maxDeliveries int
		err           error
		delays        []float64
		done          int
	}{
		"default":                 {err: failure, delays: []float64{1, 2, 4}, done: 1},
		"turned off":              {options: ConsumerOptions{NoDefaultBackoff: true}, err: failure, delays: []float64{-1, -1, -1}, done: 1},
		"subscription's backoff":  {backoff: []float64{0}, err: failure, delays: []float64{-1, -1, -1}, done: 1},
		"explicit delay of zero":  {err: RetryAfter(0, failure), delays: []float64{0, 0, 0}, done: 1},
		"dead letter":             {err: DeadLetter(failure), delays: []float64{-1}, done: 1},
		"no wait with TryOnce":    {options: ConsumerOptions{TryOnce: true}, err: failure, delays: []float64{1}},
		"no wait at max attempts": {maxDeliveries: 3, err: failure, delays: []float64{1, 2, 4}},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				s := newFake(t)
				s.fill(1)
				s.backoff, s.maxDeliveries = row.backoff, row.maxDeliveries
				row.options.StopWhenEmpty, row.options.Wait = true, 100*time.Millisecond
				r := consume(t, s, row.options, func(_ context.Context, m *Received) error {
					if m.Attempt <= 3 {
						return row.err
					}
					return nil
				})
				if err := <-r.done; err != nil {
					t.Error(err)
				}
				if got := s.releaseDelays(); !slices.Equal(got, row.delays) || len(s.done) != row.done {
					t.Errorf("got delays %v and %d done, want %v and %d", got, len(s.done), row.delays, row.done)
				}
			})
		})
	}
}

// The first release, which asks for the dead letter, fails. StopWhenEmpty does not wait for the retry.
func TestRejectedDeadLetterIsRetried(t *testing.T) {
	noTopic := fault{status: 400, code: queue.CodeInvalidArgument}
	for name, row := range map[string]struct {
		fault      fault
		backoff    []float64
		delays     []float64 // of the releases that the server has applied
		deadLetter bool
		rejections int
	}{
		"default backoff":        {fault: noTopic, delays: []float64{1}, rejections: 1},
		"subscription's backoff": {fault: noTopic, backoff: []float64{0}, delays: []float64{-1, -1}, rejections: 1},
		"outage":                 {fault: fault{status: 503, code: queue.CodeUnavailable}, delays: []float64{-1}, deadLetter: true},
		"lost response":          {fault: fault{lostAfter: true}, delays: []float64{-1, -1}, deadLetter: true},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				s := newFake(t)
				s.fill(1)
				s.backoff = row.backoff
				s.faults = func(verb string, n int) fault {
					if verb == "release" && n == 0 {
						return row.fault
					}
					return fault{}
				}
				r := consume(t, s, ConsumerOptions{StopWhenEmpty: true, Wait: 100 * time.Millisecond}, func(context.Context, *Received) error {
					return DeadLetter(errors.New("never"))
				})
				if err := <-r.done; err != nil {
					t.Error(err)
				}
				if got := s.releaseDelays(); !slices.Equal(got, row.delays) {
					t.Fatalf("got delays %v, want %v", got, row.delays)
				}
				if got := s.releases[0]; got.DeadLetter != row.deadLetter || got.Reason != "never" || got.CountDelivery != nil {
					t.Errorf("released with %+v, want a counted failure with DeadLetter %v", got, row.deadLetter)
				}
				rejections := slices.DeleteFunc(r.errors(), func(err error) bool { return !errors.Is(err, errDeadLetterRejected) })
				if len(rejections) != row.rejections {
					t.Errorf("got the rejections %v, want %d", rejections, row.rejections)
				}
			})
		})
	}
}

func TestDefaultBackoffIsCapped(t *testing.T) {
	for attempt, want := range map[uint32]time.Duration{
		0: time.Second, 10: 512 * time.Second, 11: 10 * time.Minute, 65: 10 * time.Minute, math.MaxUint32: 10 * time.Minute,
	} {
		if got := defaultBackoff(attempt); got != want {
			t.Errorf("attempt %d: got %v, want %v", attempt, got, want)
		}
	}
}

func TestReasonHasErrorType(t *testing.T) {
	plain, typed := errors.New("plain"), &fs.PathError{Op: "open", Path: "x", Err: fs.ErrNotExist}
	for _, row := range []struct {
		err  error
		want string
	}{
		{plain, "plain"},
		{fmt.Errorf("load: %w", plain), "load: plain"},
		{typed, "*fs.PathError: open x: file does not exist"},
		{fmt.Errorf("load: %w", typed), "*fs.PathError: load: open x: file does not exist"},
		{errors.Join(plain, typed), "*fs.PathError: plain\nopen x: file does not exist"},
		{RetryAfter(time.Second, typed), "*fs.PathError: open x: file does not exist"},
		{DeadLetter(typed), "*fs.PathError: open x: file does not exist"},
		{DeadLetter(plain), "plain"},
		{DeadLetter(nil), "<nil>"},
	} {
		if got := releaseOptionsFor(row.err).Reason; got != row.want {
			t.Errorf("got %q, want %q", got, row.want)
		}
	}
	if got := ErrorType(Stop(RetryAfter(0, DeadLetter(typed)))); got != "*fs.PathError" {
		t.Errorf("got %q, want the type inside the wrappers", got)
	}
}
