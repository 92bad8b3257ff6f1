package keylock_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/spillway-mq/spillway/internal/lib/keylock"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// gate is a yield function that blocks once it is armed, until it is opened.
type gate struct {
	armed  atomic.Bool
	opened chan struct{}
}

func (g *gate) yield() {
	if g.armed.Load() {
		<-g.opened
	}
}

// checkWaitersYield starts n calls of wait and wakes them. None of them may proceed before its yield has returned.
func checkWaitersYield(t *testing.T, n int, wake func(), wait func(ctx context.Context, i int, proceed func())) {
	t.Helper()
	g := &gate{opened: make(chan struct{})}
	ctx := keylock.WithYield(t.Context(), g.yield)
	var proceeded atomic.Int64
	for i := range n {
		go wait(ctx, i, func() { proceeded.Add(1) })
		synctest.Wait()
	}
	g.armed.Store(true)
	wake()
	synctest.Wait()
	if got := proceeded.Load(); got != 0 {
		t.Errorf("%d waiters proceeded without yielding", got)
	}
	close(g.opened)
	synctest.Wait()
	if got := proceeded.Load(); got != int64(n) {
		t.Errorf("%d waiters proceeded, want %d", got, n)
	}
}

func TestLockYieldsAfterWaiting(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		m := keylock.New[string]()
		unlock, err := m.Lock(t.Context(), "k")
		if err != nil {
			t.Fatal(err)
		}
		checkWaitersYield(t, 2, unlock, func(ctx context.Context, _ int, proceed func()) {
			if unlock, err := m.Lock(ctx, "k"); err == nil {
				proceed()
				unlock()
			}
		})
	})
}

func TestGroupYieldsBeforeServing(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		g := keylock.NewGroup[string](keylock.GroupOptions[int]{MaxBatch: 10})
		finish := make(chan struct{})
		go func() { _ = g.Do(t.Context(), "k", -1, func(context.Context, []int) { <-finish }) }()
		synctest.Wait()
		checkWaitersYield(t, 1, func() { close(finish) }, func(ctx context.Context, i int, proceed func()) {
			_ = g.Do(ctx, "k", i, func(context.Context, []int) { proceed() })
		})
	})
}

func TestGroupFollowersYield(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		g := keylock.NewGroup[string](keylock.GroupOptions[int]{MaxBatch: 10})
		finish := make(chan struct{})
		for _, item := range []int{-1, -2} { // the second call serves the batch that the followers join
			go func() { _ = g.Do(t.Context(), "k", item, func(context.Context, []int) { <-finish }) }()
			synctest.Wait()
		}
		checkWaitersYield(t, 2, func() { close(finish) }, func(ctx context.Context, i int, proceed func()) {
			if g.Do(ctx, "k", i, nil) == nil {
				proceed()
			}
		})
	})
}

func TestLockOfFreeKeyFailsIfContextIsDone(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	m := keylock.New[int]()
	for key := range 100 {
		if _, err := m.Lock(ctx, key); !errors.Is(err, context.Canceled) {
			t.Fatalf("Lock returned %v, want %v", err, context.Canceled)
		}
	}
}
