package rest

import (
	"context"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/spillway-mq/spillway/internal/engine/logview"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// unreservedBytes is how much memory a request's body, and its response, may use without reserving it.
	unreservedBytes = 64 << 10
	// memoryWait is how long a large request waits for memory before it is rejected.
	memoryWait = 5 * time.Second
	// claimShare limits a claim to 1/claimShare of the memory that is free for responses. With the default budget, that
	// is queue.MaxClaimBytes on an idle server.
	claimShare = 3
	// After a burst, memory is returned to the operating system once no large request has finished for memoryIdle. Less
	// than memoryIdleBytes is not worth a garbage collection.
	memoryIdle      = time.Second
	memoryIdleBytes = 32 << 20
)

// memoryBudget bounds the total size of the large request and response bodies in memory. Slow clients hold their part
// for long, so three rules keep them from locking out the others:
//   - Neither request bodies nor responses can take the whole budget.
//   - A response leaves as much memory to other responses as it takes, and claims get smaller as memory gets scarce.
//   - Slow uploads can keep only half of the memory for request bodies while others wait (upload.go).
//
// A request waits only while it holds no memory. Otherwise requests could deadlock.
type memoryBudget struct {
	// Each reservation counts against total, and against either requests or responses, which is acquired first.
	total, requests, responses *quota
	slowUploads                *quota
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
	// Each direction leaves the other a quarter, and room for the largest request if the budget allows.
	perDirection := size - min(max(size/4, queue.MaxRequestBytes), size/2)
	m := &memoryBudget{
		total: newQuota(size), requests: newQuota(perDirection), responses: newQuota(perDirection), slowUploads: newQuota(perDirection / 2),
	}
	m.idle = time.AfterFunc(memoryIdle, func() {
		if m.released.Load() >= memoryIdleBytes {
			m.released.Store(0)
			freeOSMemory()
		}
	})
	return m
}

// claimBytes returns how much memory a claim that begins now should use at most. m may be nil.
func (m *memoryBudget) claimBytes(wanted int64) int64 {
	if m == nil {
		return wanted
	}
	return min(wanted, max(min(m.responses.free(), m.total.free())/claimShare, unreservedBytes))
}

// quota is a number of bytes that is handed out in order of arrival.
type quota struct {
	size      int64
	semaphore *semaphore.Weighted
	used      atomic.Int64
	waiting   atomic.Int32
}

func newQuota(size int64) *quota { return &quota{size: size, semaphore: semaphore.NewWeighted(size)} }

func (q *quota) free() int64 { return q.size - q.used.Load() }

// acquire takes n bytes once that leaves headroom bytes free. It waits at most until the deadline, and not at all if
// that is zero.
func (q *quota) acquire(ctx context.Context, n, headroom int64, deadline time.Time) bool {
	if !q.semaphore.TryAcquire(n+headroom) && (deadline.IsZero() || !q.wait(ctx, n+headroom, deadline)) {
		return false
	}
	q.used.Add(n)
	q.semaphore.Release(headroom)
	return true
}

func (q *quota) wait(ctx context.Context, n int64, deadline time.Time) bool {
	q.waiting.Add(1)
	defer q.waiting.Add(-1)
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	return q.semaphore.Acquire(ctx, n) == nil
}

func (q *quota) release(n int64) {
	q.used.Add(-n)
	q.semaphore.Release(n)
}

// reservation is the part of the budget that one request holds. Without a budget, it allows everything.
type reservation struct {
	*memoryBudget
	body, response usage
}

// usage is how many bytes a request has asked for in one direction, and how many it has reserved for them.
type usage struct{ requested, held int64 }

// readContext returns the context for a service call that reads message bodies, which count against the memory budget.
func (c *requestContext) readContext() context.Context {
	if c.w.memory.memoryBudget == nil {
		return c.Context()
	}
	return logview.WithReserve(c.Context(), c.w.memory.reserveResponse)
}

// reserveBody reserves n more bytes for the request's body.
func (r *reservation) reserveBody(ctx context.Context, n int64) error {
	if r.memoryBudget == nil {
		return nil
	}
	return r.reserve(ctx, r.requests, &r.body, n, 0)
}

// reserveResponse reserves n more bytes for the response. Its first reservation must leave as much to other responses,
// because long polls that began on an idle server may all ask for a large one at once.
func (r *reservation) reserveResponse(ctx context.Context, n int64) error {
	if r.memoryBudget == nil {
		return nil
	}
	headroom := n
	if r.response.held > 0 {
		headroom = 0
	}
	return r.reserve(ctx, r.responses, &r.response, n, headroom)
}

// reserve adds n bytes to u. A request for more than its direction's quota reserves the whole quota.
func (r *reservation) reserve(ctx context.Context, direction *quota, u *usage, n, headroom int64) error {
	u.requested += n
	if u.requested <= unreservedBytes {
		return nil
	}
	n = min(u.requested, direction.size) - u.held
	if n == 0 { // TryAcquire(0) would fail while others wait
		return nil
	}
	var deadline time.Time
	if r.held() == 0 {
		deadline = time.Now().Add(memoryWait)
	}
	if direction.acquire(ctx, n, min(headroom, direction.size-n), deadline) {
		if r.total.acquire(ctx, n, 0, deadline) {
			u.held += n
			return nil
		}
		direction.release(n)
	}
	if ctx.Err() != nil {
		return &queue.Error{Op: "serve", Kind: queue.KindCanceled, Err: ctx.Err()}
	}
	return r.throttled("too many large requests and responses at once")
}

func (r *reservation) throttled(message string) error {
	return &queue.Error{Op: "serve", Kind: queue.KindThrottled, Limit: r.total.size, RetryAfter: time.Second, Message: message}
}

func (r *reservation) held() int64 { return r.body.held + r.response.held }

// contended reports whether the request holds memory that others are waiting for.
func (r *reservation) contended() bool {
	blocks := func(u usage, direction *quota) bool {
		return u.held > 0 && direction.waiting.Load()+r.total.waiting.Load() > 0
	}
	return r.held() > 0 && (blocks(r.body, r.requests) || blocks(r.response, r.responses))
}

// release returns the reserved memory to the budget.
func (r *reservation) release() {
	held := r.held()
	if held == 0 {
		return
	}
	r.total.release(held)
	r.requests.release(r.body.held)
	r.responses.release(r.response.held)
	r.released.Add(held)
	r.idle.Reset(memoryIdle)
	r.body.held, r.response.held = 0, 0
}
