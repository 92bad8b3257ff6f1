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
		"above the limit":           {err: Postpone(24 * time.Hour), delay: 43200},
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
