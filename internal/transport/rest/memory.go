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
	// smallBytes is what a call may have in memory without asking for it.
	smallBytes = 64 << 10
	// memoryWait is how long a large call waits for others to end before it is refused.
	memoryWait = 5 * time.Second
	// After a burst, memory is given back to the system when no large call has ended for memoryIdle. Less than
	// memoryIdleBytes are not worth a garbage collection.
	memoryIdle      = time.Second
	memoryIdleBytes = 32 << 20
)

// memory bounds the bytes of large request bodies and responses that are in memory at once, over all calls.
//
// A call waits only while it holds nothing, or calls could wait for each other for ever.
type memory struct {
	size    int64
	free    *semaphore.Weighted
	waiting atomic.Int32
	// ended are the bytes of calls that have ended since memory was last given back.
	ended atomic.Int64
	idle  *time.Timer
}

// newMemory makes the bound; nil, which bounds nothing, if size is 0. giveBack is called when a burst is over.
func newMemory(size int64, giveBack func()) *memory {
	if size == 0 {
		return nil
	}
	m := &memory{size: size, free: semaphore.NewWeighted(size)}
	m.idle = time.AfterFunc(memoryIdle, func() {
		if m.ended.Load() >= memoryIdleBytes {
			m.ended.Store(0)
			giveBack()
		}
	})
	return m
}

// share is what one call has in memory.
type share struct {
	*memory
	asked, held int64
}

// reading is the context of a use case that reads bodies for the response.
func (c *call) reading() context.Context {
	a := c.w.(*answer)
	if a.memory.memory == nil {
		return c.Context()
	}
	return consume.WithReserve(c.Context(), a.memory.take)
}

// take asks for n more bytes. More than there is in all counts as that.
func (s *share) take(ctx context.Context, n int64) error {
	s.asked += n
	if s.memory == nil || s.asked <= smallBytes {
		return nil
	}
	if n = min(s.asked, s.size) - s.held; n == 0 { // the semaphore would refuse even that while others wait
		return nil
	}
	if !s.free.TryAcquire(n) && (s.held > 0 || !s.wait(ctx, n)) {
		if ctx.Err() != nil {
			return &queue.Error{Op: "serve", Kind: queue.KindCanceled, Err: ctx.Err()}
		}
		return &queue.Error{
			Op: "serve", Kind: queue.KindThrottled, Limit: s.size, RetryAfter: time.Second,
			Message: "too many large requests and responses at once",
		}
	}
	s.held += n
	return nil
}

func (s *share) wait(ctx context.Context, n int64) bool {
	s.waiting.Add(1)
	defer s.waiting.Add(-1)
	ctx, cancel := context.WithTimeout(ctx, memoryWait)
	defer cancel()
	return s.free.Acquire(ctx, n) == nil
}

// awaited reports whether others wait for what the call holds.
func (s *share) awaited() bool { return s.held > 0 && s.waiting.Load() > 0 }

// release ends the share with its call.
func (s *share) release() {
	if s.held == 0 {
		return
	}
	s.free.Release(s.held)
	s.ended.Add(s.held)
	s.idle.Reset(memoryIdle)
	s.held = 0
}
