package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func TestPostpone(t *testing.T) {
	for name, row := range map[string]struct {
		err   error
		delay float64
		fails bool
	}{
		"plain":                     {err: Postpone(time.Minute), delay: 60},
		"wrapped":                   {err: fmt.Errorf("throttled: %w", Postpone(time.Minute)), delay: 60},
		"due time has passed":       {err: Postpone(-time.Second), delay: 0},
		"a day":                     {err: Postpone(24 * time.Hour), delay: 86400},
		"RetryAfter has precedence": {err: errors.Join(Postpone(time.Minute), RetryAfter(time.Second, errors.New("x"))), delay: 1, fails: true},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				s := newFake(t)
				s.fill(1)
				var postponed atomic.Bool
				o := ConsumerOptions{
					Limit:    1,
					OnResult: func(_ *Received, err error) { postponed.Store(IsPostponed(err)) },
				}
				r := consume(t, s, o, func(context.Context, *Received) error { return row.err })
				if err := <-r.done; err != nil {
					t.Fatal(err)
				}
				if got := s.releaseDelays(); !slices.Equal(got, []float64{row.delay}) {
					t.Fatalf("released with the delays %v, want %v", got, row.delay)
				}
				release := s.releases[0]
				if counted := release.CountDelivery == nil; counted != row.fails || (release.Reason == queue.ReasonPostponed) == row.fails {
					t.Errorf("released with %+v", release)
				}
				if (len(r.errs) > 0) != row.fails || postponed.Load() == row.fails {
					t.Errorf("OnError received %v, OnResult saw a postponement: %t", r.errs, postponed.Load())
				}
			})
		})
	}
}

func TestPostponingUntilOneTimeSharesRequests(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		const jobs = 300
		s := newFake(t)
		s.fill(jobs)
		due := time.Now().Add(time.Hour)
		r := consume(t, s, ConsumerOptions{Limit: jobs, Parallelism: 1}, func(context.Context, *Received) error {
			time.Sleep(50 * time.Microsecond)
			return Postpone(time.Until(due))
		})
		if err := <-r.done; err != nil {
			t.Fatal(err)
		}
		released := 0
		for _, release := range s.releases {
			for _, text := range release.Receipts {
				receipt, err := queue.ParseReceipt(text)
				if err != nil {
					t.Fatal(err)
				}
				released += int(receipt.Hi - receipt.Lo)
			}
		}
		if released != jobs || len(s.releases) > 10 {
			t.Errorf("released %d messages in %d requests, want %d in a few", released, len(s.releases), jobs)
		}
	})
}

func TestCoalescePostponements(t *testing.T) {
	const ms = time.Millisecond
	want := map[time.Duration]time.Duration{
		0: 0, ms: ms,
		1900 * ms: 1900 * ms, 1960 * ms: 2000 * ms, 2000 * ms: 2000 * ms, // by at most 5%, even through a delay in between
		12*time.Hour - 1001*ms: 12*time.Hour - 1001*ms, 12*time.Hour - 999*ms: 12 * time.Hour, 12 * time.Hour: 12 * time.Hour,
	}
	failure := ReleaseOptions{Delay: 1990 * ms, HasDelay: true}
	released := map[ReleaseOptions][]*delivery{failure: {{}}}
	deliveries := make(map[time.Duration]*delivery)
	for delay := range want {
		deliveries[delay] = new(delivery)
		released[postponeOptions(delay)] = []*delivery{deliveries[delay]}
	}
	coalescePostponements(released)
	for delay, shared := range want {
		if !slices.Contains(released[postponeOptions(shared)], deliveries[delay]) {
			t.Errorf("a postponement by %v is not released with %v", delay, shared)
		}
	}
	if len(released) != 7 || len(released[failure]) != 1 {
		t.Errorf("got the requests %v, want six for postponements and one for the failure", released)
	}
}
