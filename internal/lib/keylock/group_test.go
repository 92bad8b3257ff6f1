package keylock_test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/keylock"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// The first caller is served immediately. Callers that arrive in the meantime follow in batches of the maximum size.
func TestGroupCoalescesWaiters(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		g := keylock.NewGroup[string](keylock.GroupOptions[int]{MaxBatch: 3})
		var served [][]int
		serve := func(_ context.Context, items []int) {
			served = append(served, items)
			time.Sleep(time.Second)
		}
		var wg sync.WaitGroup
		for i := range 5 {
			wg.Go(func() {
				if err := g.Do(t.Context(), "a", i, serve); err != nil {
					t.Error(err)
				}
			})
			time.Sleep(time.Millisecond)
		}
		began := time.Now()
		if err := g.Do(t.Context(), "b", 9, func(context.Context, []int) {}); err != nil || time.Since(began) != 0 {
			t.Errorf("another key: %v after %v", err, time.Since(began))
		}
		wg.Wait()
		if !slices.EqualFunc(served, [][]int{{0}, {1, 2, 3}, {4}}, slices.Equal[[]int]) {
			t.Errorf("served %v", served)
		}
	})
}

// A waiting caller can cancel. A caller in a shared batch neither cancels the batch nor returns before it finishes.
func TestGroupCancellation(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		g := keylock.NewGroup[string](keylock.GroupOptions[int]{MaxBatch: 10})
		var wg sync.WaitGroup
		do := func(item int, limit, want time.Duration, outcome error) {
			ctx, cancel := context.WithTimeout(t.Context(), limit)
			wg.Go(func() {
				defer cancel()
				began := time.Now()
				err := g.Do(ctx, "a", item, func(ctx context.Context, items []int) {
					if slices.Contains(items, 2) {
						t.Error("served the item of a canceled call")
					}
					select {
					case <-time.After(time.Second):
					case <-ctx.Done():
					}
				})
				if took := time.Since(began).Round(100 * time.Millisecond); took != want || !errors.Is(err, outcome) {
					t.Errorf("%d: %v after %v", item, err, took)
				}
			})
			time.Sleep(time.Millisecond)
		}
		do(1, time.Minute, time.Second, nil)
		do(2, 500*time.Millisecond, 500*time.Millisecond, context.DeadlineExceeded)
		do(3, 1500*time.Millisecond, 2*time.Second, nil)
		do(4, 1500*time.Millisecond, 2*time.Second, nil)
		wg.Wait()
		do(5, 300*time.Millisecond, 300*time.Millisecond, nil) // a batch of one is canceled with its caller's context
		wg.Wait()
	})
}
