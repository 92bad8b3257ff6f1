package lease_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/lease"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// writeLog records the second of each write, and fails the writes of the seconds in [failFrom, failUntil).
type writeLog struct {
	meta.Store
	start               time.Time
	failFrom, failUntil int
	seconds             []int
}

func (w *writeLog) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	second := int(time.Since(w.start).Seconds())
	w.seconds = append(w.seconds, second)
	if w.failFrom <= second && second < w.failUntil {
		return meta.Result{}, &queue.Error{Kind: queue.KindUnavailable}
	}
	return w.Store.Apply(ctx, op)
}

func TestRunnerRenewsWhileItWorks(t *testing.T) {
	for name, tc := range map[string]struct {
		work      time.Duration
		failUntil int
		writes    []int
		lost      bool
	}{
		"until the work ends":      {work: 5 * time.Second, writes: []int{0, 4, 5}},
		"until the process stops":  {work: time.Hour, writes: []int{0, 4, 8, 10}},
		"through a short outage":   {work: time.Hour, failUntil: 5, writes: []int{0, 4, 5, 9, 10}},
		"until the lease runs out": {work: time.Hour, failUntil: 60, writes: []int{0, 4, 5, 6}, lost: true},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				store := &writeLog{Store: memmeta.New(t), start: time.Now(), failFrom: 1, failUntil: tc.failUntil}
				runner := lease.Runner{Keeper: keeper(t, store), Name: "x", TTL: 8 * time.Second, RenewInterval: 4 * time.Second, ReleaseTimeout: time.Second}
				ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
				defer cancel()
				ran, err := runner.Run(ctx, func(ctx context.Context, _ *lease.Held) error {
					select {
					case <-ctx.Done():
					case <-time.After(tc.work):
					}
					return nil
				})
				if !ran || (err != nil) != tc.lost || !slices.Equal(store.seconds, tc.writes) {
					t.Errorf("got %t, %v and writes at %v; want writes at %v", ran, err, store.seconds, tc.writes)
				}
				if _, err := keeper(t, store.Store).Acquire(t.Context(), "x", ttl); (err != nil) != tc.lost {
					t.Errorf("the successor got %v", err)
				}
			})
		})
	}
}

func TestRunnerStandsByWhileAnotherHoldsTheLease(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		store := &writeLog{Store: memmeta.New(t), start: time.Now()}
		first := lease.Runner{Keeper: keeper(t, store), Name: "x", TTL: ttl}
		for range 2 { // the second round already has the lease
			if acquired, err := first.Acquire(t.Context()); !acquired {
				t.Fatalf("the first runner did not acquire the lease: %v", err)
			}
		}
		failure := errors.New("the work failed")
		work := func(context.Context, *lease.Held) error { return failure }
		second := lease.Runner{Keeper: keeper(t, store), Name: "x", TTL: ttl}
		if ran, err := second.Run(t.Context(), work); ran || err != nil {
			t.Errorf("without Standby: got %t, %v; want no run and no error", ran, err)
		}
		second.Standby = func(_ error, retryAfter time.Duration) (time.Duration, bool) { return retryAfter, true }
		if ran, err := second.Run(t.Context(), work); !ran || !errors.Is(err, failure) {
			t.Errorf("with Standby: got %t, %v; want the error of the work", ran, err)
		}
		if want := []int{0, 60, 60}; !slices.Equal(store.seconds, want) {
			t.Errorf("got writes at %v, want %v: two acquisitions and a release", store.seconds, want)
		}
	})
}
