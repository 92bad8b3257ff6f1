package rest

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// TestMemory: large calls hold no more than the bound together, wait for each other, and are refused when that takes long.
func TestMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = 20 << 20
		var given atomic.Int32
		m := newMemoryBudget(size, func() { given.Add(1) })
		var mu sync.Mutex // guards what follows
		var inMemory, most, refused int64
		call := func(n int64, takes time.Duration) {
			s := &reservation{memoryBudget: m}
			defer s.release()
			if err := s.reserve(t.Context(), n); err != nil {
				if queue.CodeOf(err) != queue.CodeThrottled || !queue.Retryable(err) {
					t.Error(err)
				}
				mu.Lock()
				refused++
				mu.Unlock()
				return
			}
			mu.Lock()
			inMemory += n
			most = max(most, inMemory)
			mu.Unlock()
			time.Sleep(takes)
			mu.Lock()
			inMemory -= n
			mu.Unlock()
		}
		var calls sync.WaitGroup
		for range 10 { // two at a time
			calls.Go(func() { call(8<<20, memoryIdle/2) })
		}
		calls.Wait()
		if most != 16<<20 || refused != 0 || given.Load() != 0 {
			t.Errorf("%d bytes at once, %d calls refused, given back %d times during the burst", most, refused, given.Load())
		}
		time.Sleep(2 * memoryIdle)
		if given.Load() != 1 {
			t.Errorf("given back %d times after the burst", given.Load())
		}
		for range 4 { // two hold everything for too long
			calls.Go(func() { call(10<<20, 2*memoryWait) })
		}
		synctest.Wait()
		start := time.Now()
		small := &reservation{memoryBudget: m}
		if err := small.reserve(t.Context(), unreservedBytes); err != nil {
			t.Error(err)
		}
		if took := time.Since(start); took != 0 {
			t.Errorf("a small call waited for %v", took)
		}
		calls.Wait()
		if most != size || refused != 2 {
			t.Errorf("%d bytes at once, %d calls refused, not 2", most, refused)
		}
		call(10*size, 0) // more than there is gets all
		if refused != 2 || !m.free.TryAcquire(size) {
			t.Error("a call larger than the bound was refused, or has left something behind")
		}
	})
}

// TestMemoryDoesNotWaitTwice: a call that holds a share and wants more does not wait, as the others may do the same.
func TestMemoryDoesNotWaitTwice(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMemoryBudget(10<<20, func() {})
		a, b := &reservation{memoryBudget: m}, &reservation{memoryBudget: m}
		for _, s := range []*reservation{a, b} {
			if err := s.reserve(t.Context(), 5<<20); err != nil {
				t.Fatal(err)
			}
		}
		start := time.Now()
		if err := a.reserve(t.Context(), 1<<20); queue.CodeOf(err) != queue.CodeThrottled || time.Since(start) != 0 {
			t.Errorf("%v after %v", err, time.Since(start))
		}
		b.release()
		if err := a.reserve(t.Context(), 1<<20); err != nil {
			t.Error(err)
		}
		a.release()
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if !m.free.TryAcquire(m.size) {
			t.Error("something was left behind")
		}
		if err := b.reserve(ctx, 1<<20); !queue.Is(err, queue.KindCanceled) {
			t.Errorf("%v for a caller that is gone", err)
		}
	})
}
