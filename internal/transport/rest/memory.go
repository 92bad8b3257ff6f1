package rest

import (
	"context"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// unreservedBytes is how much memory a request may use without reserving it.
	unreservedBytes = 64 << 10
	// memoryWait is how long a large request waits for memory before it is rejected.
	memoryWait = 5 * time.Second
	// After a burst, memory is returned to the operating system once no large request has finished for memoryIdle. Less
	// than memoryIdleBytes is not worth a garbage collection.
	memoryIdle      = time.Second
	memoryIdleBytes = 32 << 20
)

// memoryBudget bounds the total size of the large request and response bodies in memory.
//
// A request waits only while it holds no memory. Otherwise requests could deadlock.
type memoryBudget struct {
	size    int64
	free    *semaphore.Weighted
	waiting atomic.Int32
	// released counts the bytes released since memory was last returned to the operating system.
	released atomic.Int64
	idle     *time.Timer
}

// newMemoryBudget returns a budget of size bytes, or nil (unlimited) if size is 0. It calls freeOSMemory when a burst
// is over.
func newMemoryBudget(size int64, freeOSMemory func()) *memoryBudget {
	if size == 0 {
		return nil
	}
	m := &memoryBudget{size: size, free: semaphore.NewWeighted(size)}
	m.idle = time.AfterFunc(memoryIdle, func() {
		if m.released.Load() >= memoryIdleBytes {
			m.released.Store(0)
			freeOSMemory()
		}
	})
	return m
}

// reservation is the part of the budget that one request holds.
type reservation struct {
	*memoryBudget
	requested, held int64
}

// readContext returns the context for a service call that reads message bodies, which count against the memory budget.
func (c *requestContext) readContext() context.Context {
	if c.w.memory.memoryBudget == nil {
		return c.Context()
	}
	return consume.WithReserve(c.Context(), c.w.memory.reserve)
}

// reserve reserves n more bytes. A request for more than the whole budget reserves the whole budget.
func (r *reservation) reserve(ctx context.Context, n int64) error {
	r.requested += n
	if r.memoryBudget == nil || r.requested <= unreservedBytes {
		return nil
	}
	if n = min(r.requested, r.size) - r.held; n == 0 { // TryAcquire(0) would fail while others wait
		return nil
	}
	if !r.free.TryAcquire(n) && (r.held > 0 || !r.wait(ctx, n)) {
		if ctx.Err() != nil {
			return &queue.Error{Op: "serve", Kind: queue.KindCanceled, Err: ctx.Err()}
		}
		return &queue.Error{
			Op: "serve", Kind: queue.KindThrottled, Limit: r.size, RetryAfter: time.Second,
			Message: "too many large requests and responses at once",
		}
	}
	r.held += n
	return nil
}

func (r *reservation) wait(ctx context.Context, n int64) bool {
	r.waiting.Add(1)
	defer r.waiting.Add(-1)
	ctx, cancel := context.WithTimeout(ctx, memoryWait)
	defer cancel()
	return r.free.Acquire(ctx, n) == nil
}

// contended reports whether the request holds memory while others wait for some.
func (r *reservation) contended() bool { return r.held > 0 && r.waiting.Load() > 0 }

// release returns the reserved memory to the budget.
func (r *reservation) release() {
	if r.held == 0 {
		return
	}
	r.free.Release(r.held)
	r.released.Add(r.held)
	r.idle.Reset(memoryIdle)
	r.held = 0
}
