package rest

import (
	"bytes"
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// Large requests together stay within the budget, wait for each other, and are rejected if the wait is too long.
func TestMemoryBudgetBoundsLargeRequests(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		const size = 20 << 20 // for request bodies
		var freed atomic.Int32
		m := newMemoryBudget(size+queue.MaxRequestBytes, func() { freed.Add(1) })
		var mu sync.Mutex // guards the counters below
		var inMemory, peak, rejected int64
		request := func(n int64, duration time.Duration) {
			s := &reservation{memoryBudget: m}
			defer s.release()
			if err := s.reserveBody(t.Context(), n); err != nil {
				if queue.CodeOf(err) != queue.CodeThrottled || !queue.Retryable(err) {
					t.Error(err)
				}
				mu.Lock()
				rejected++
				mu.Unlock()
				return
			}
			mu.Lock()
			inMemory += n
			peak = max(peak, inMemory)
			mu.Unlock()
			time.Sleep(duration)
			mu.Lock()
			inMemory -= n
			mu.Unlock()
		}
		var requests sync.WaitGroup
		for range 10 { // two at a time
			requests.Go(func() { request(8<<20, memoryIdle/2) })
		}
		requests.Wait()
		if peak != 16<<20 || rejected != 0 || freed.Load() != 0 {
			t.Errorf("during the burst: got %d bytes at once, %d rejections and %d releases to the OS, want 16 MiB, 0 and 0", peak, rejected, freed.Load())
		}
		time.Sleep(2 * memoryIdle)
		if freed.Load() != 1 {
			t.Errorf("after the burst: got %d releases to the OS, want 1", freed.Load())
		}
		for range 4 { // two hold everything for too long
			requests.Go(func() { request(10<<20, 2*memoryWait) })
		}
		synctest.Wait()
		start := time.Now()
		small := &reservation{memoryBudget: m}
		if err := small.reserveBody(t.Context(), smallBytes); err != nil {
			t.Error(err)
		}
		if took := time.Since(start); took != 0 {
			t.Errorf("a small request waited for %v", took)
		}
		requests.Wait()
		if peak != size || rejected != 2 {
			t.Errorf("got %d bytes at once and %d rejections, want the whole budget and 2", peak, rejected)
		}
		request(10*size, 0) // more than the budget reserves all of it
		if rejected != 2 || m.requests.free() != size {
			t.Error("a request larger than the budget was rejected, or did not release its memory")
		}
	})
}

// A request that holds memory does not wait for more, because others may be doing the same.
func TestRequestThatHoldsMemoryDoesNotWait(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		m := newMemoryBudget(20<<20, func() {})
		a, b := &reservation{memoryBudget: m}, &reservation{memoryBudget: m}
		for _, s := range []*reservation{a, b} {
			if err := s.reserveBody(t.Context(), 5<<20); err != nil {
				t.Fatal(err)
			}
		}
		start := time.Now()
		if err := a.reserveBody(t.Context(), 1<<20); queue.CodeOf(err) != queue.CodeThrottled || time.Since(start) != 0 {
			t.Errorf("got %v after %v, want throttled immediately", err, time.Since(start))
		}
		b.release()
		if err := a.reserveBody(t.Context(), 1<<20); err != nil {
			t.Error(err)
		}
		a.release()
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if !m.total.acquire(t.Context(), nil, m.total.size, 0, time.Time{}) {
			t.Error("not all memory was released")
		}
		if err := b.reserveBody(ctx, 1<<20); !queue.Is(err, queue.KindCanceled) {
			t.Errorf("got %v for a disconnected client, want Canceled", err)
		}
		if m.requests.used.Load() != 0 {
			t.Error("a failed reservation kept memory")
		}
	})
}

// However many requests hold memory in one direction, the other direction still has room.
func TestNeitherDirectionTakesTheWholeBudget(t *testing.T) {
	type reserve func(*reservation, context.Context, int64) error
	for name, order := range map[string][2]reserve{
		"responses": {(*reservation).reserveResponse, (*reservation).reserveBody},
		"requests":  {(*reservation).reserveBody, (*reservation).reserveResponse},
	} {
		faketime.Test(t, func(t *testing.T) {
			for _, size := range []int64{queue.MaxClaimBytes, 128 << 20} {
				m := newMemoryBudget(size, func() {})
				for range size >> 20 {
					_ = order[0](&reservation{memoryBudget: m}, t.Context(), 1<<20) // the last ones are rejected
				}
				if err := order[1](&reservation{memoryBudget: m}, t.Context(), queue.MaxRequestBytes); err != nil {
					t.Errorf("%s have filled a budget of %d: %v", name, size, err)
				}
			}
		})
	}
}

// Long polls choose their size when they begin, so on an idle server each may ask for the maximum.
func TestLargeResponsesLeaveRoomForSmallerOnes(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		m := newMemoryBudget(128<<20, func() {})
		size := m.claimBytes(queue.MaxClaimBytes)
		if size != queue.MaxClaimBytes {
			t.Errorf("an idle server limits a claim to %d bytes", size)
		}
		for range 5 {
			_ = (&reservation{memoryBudget: m}).reserveResponse(t.Context(), size) // the last ones are rejected
		}
		size = m.claimBytes(queue.MaxClaimBytes)
		if err := (&reservation{memoryBudget: m}).reserveResponse(t.Context(), size); err != nil || size < queue.DefaultClaimBytes {
			t.Errorf("the next claim, of %d bytes: %v", size, err)
		}
	})
}

func TestBodyGetsABufferOfItsOwnSize(t *testing.T) {
	var pool bodyBuffers
	for _, n := range []int{2 << 20, 900_000, 100, 60_000, 0, 512, 513} {
		b := pool.get(n)
		if need := n + bytes.MinRead; b.Len() != 0 || b.Cap() < need || b.Cap() >= 2*need {
			t.Errorf("a body of %d bytes got a buffer with length %d and capacity %d", n, b.Len(), b.Cap())
		}
		b.WriteByte('x')
		pool.put(b)
	}
}

// Busy topics leave room however many they are, and no way of ending a wait leaks a share.
func TestTopicSharesLeaveRoom(t *testing.T) {
	const size = 120
	s := &newBodyPool(size).topics
	names := []string{"a", "b", "c"}
	waiters := make(map[*shareWaiter]string)
	for range size {
		for _, topic := range names {
			if w := s.acquire(topic, 1); w != nil {
				waiters[w] = topic
			}
		}
	}
	if s.free != size/4 {
		t.Errorf("three busy topics leave %d of %d, want a quarter", s.free, size)
	}
	s.release("a", size/4) // admits waiters
	var admitted int
	for w, topic := range waiters {
		if ok := s.endWait(topic, w); ok {
			admitted++
		}
	}
	for _, topic := range names {
		s.release(topic, size/4)
	}
	if admitted != size/4 || s.free != size || len(s.byTopic) != 0 {
		t.Errorf("got %d admitted waiters, %d free bytes and the shares %v", admitted, s.free, s.byTopic)
	}
}
