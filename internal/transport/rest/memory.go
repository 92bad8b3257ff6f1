package rest

import (
	"context"
	"net/http"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/lib/keylock"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// unreservedBytes is the largest request body that needs no reservation. Its connection's buffers are larger, so making
	// it wait would save nothing. Polls and most acks are that short.
	unreservedBytes = 4 << 10
	// smallBytes is the largest body that counts as small. A small response needs no reservation, because the socket
	// takes it at once.
	smallBytes = 64 << 10
	// smallShare gives small request bodies 1/smallShare of the memory that large bodies have.
	smallShare = 8
	// memoryWait is how long a request waits for memory before it is rejected.
	memoryWait = 5 * time.Second
	// claimShare limits a claim to 1/claimShare of the memory that is free for responses. With the default budget, that
	// is queue.MaxClaimBytes on an idle server.
	claimShare = 3
	// After a burst, memory is returned to the operating system once no large request has finished for memoryIdle. Less
	// than memoryIdleBytes is not worth a garbage collection.
	memoryIdle      = time.Second
	memoryIdleBytes = 32 << 20
)

// memoryBudget bounds the total size of the request and response bodies in memory. These rules keep slow clients and
// floods from locking out the others:
//   - Small request bodies have memory of their own, and neither large ones nor responses can take all the rest.
//   - A response leaves as much memory to other responses as it takes, and claims get smaller as memory gets scarce.
//   - Slow uploads can keep only half of the memory for request bodies while others wait (upload.go).
//   - So can the sends of one topic, and waiting requests take turns by topic (memory_topics.go).
//   - Long polls and waits have memory of their own (memory_waits.go).
//
// A request waits for a quota only while it holds no part of total. Otherwise requests could deadlock.
type memoryBudget struct {
	// A large body counts against total, and against either requests or responses, which is acquired first.
	total, responses *quota
	requests         *bodyPool
	smallRequests    *bodyPool
	// waits is for the requests that wait, and checks for the requests for many jobs that found no room there.
	waits, checks waitPool
	// released counts the bytes released since memory was last returned to the operating system.
	released atomic.Int64
	idle     *time.Timer
}

// newMemoryBudget returns a budget with size bytes for large bodies, or nil (unlimited) if size is 0. It calls
// freeOSMemory when a burst is over.
func newMemoryBudget(size int64, freeOSMemory func()) *memoryBudget {
	if size == 0 {
		return nil
	}
	// Each direction leaves the other a quarter, and room for the largest request if the budget allows.
	perDirection := size - min(max(size/4, queue.MaxRequestBytes), size/2)
	m := &memoryBudget{
		total: newQuota(size), responses: newQuota(perDirection), requests: newBodyPool(perDirection), smallRequests: newBodyPool(size / smallShare),
		waits: waitPool{size: size}, checks: waitPool{size: size / checkShare},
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
	return min(wanted, max(min(m.responses.free(), m.total.free())/claimShare, smallBytes))
}

// bodyPool is the memory for the small or for the large request bodies.
type bodyPool struct {
	*quota
	slowUploads *quota
	topics      topicShares
}

func newBodyPool(size int64) *bodyPool {
	return &bodyPool{quota: newQuota(size), slowUploads: newQuota(size / 2), topics: topicShares{free: size, byTopic: make(map[string]topicShare)}}
}

// quota is a number of bytes that is handed out round-robin to flows, and in order of arrival within a flow.
type quota struct {
	size      int64
	semaphore *semaphore.Weighted
	// turns lets only one request of each flow into the semaphore's queue.
	turns   *keylock.Mutex[flow]
	used    atomic.Int64
	waiting atomic.Int32
}

func newQuota(size int64) *quota {
	return &quota{size: size, semaphore: semaphore.NewWeighted(size), turns: keylock.New[flow]()}
}

func (q *quota) free() int64 { return q.size - q.used.Load() }

// acquire takes n bytes for r once that leaves headroom bytes free. It waits at most until the deadline, and not at all
// if that is zero.
func (q *quota) acquire(ctx context.Context, r *http.Request, n, headroom int64, deadline time.Time) bool {
	// The semaphore's queue can be empty between two turns, although requests are waiting.
	acquired := q.waiting.Load() == 0 && q.semaphore.TryAcquire(n+headroom)
	if !acquired && !deadline.IsZero() {
		acquired = q.wait(ctx, flowOf(r), n+headroom, deadline)
	}
	if !acquired {
		return false
	}
	q.used.Add(n)
	if headroom > 0 {
		q.semaphore.Release(headroom)
	}
	return true
}

func (q *quota) wait(ctx context.Context, f flow, n int64, deadline time.Time) bool {
	q.waiting.Add(1)
	defer q.waiting.Add(-1)
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	endTurn, err := q.turns.Lock(ctx, f)
	if err != nil {
		return false
	}
	defer endTurn()
	return q.semaphore.Acquire(ctx, n) == nil
}

func (q *quota) release(n int64) {
	q.used.Add(-n)
	q.semaphore.Release(n)
}

// reservation is the part of the budget that one request holds. Without a budget, it allows everything.
type reservation struct {
	*memoryBudget
	request        *http.Request
	body, response usage
	// pool holds the body, if any memory is reserved for it.
	pool *bodyPool
	// admittedTo is the topic against whose share the body counts, if any.
	admittedTo string
	// waitPool, unless nil, has given waitHeld bytes for the request's wait.
	waitPool *waitPool
	waitHeld int64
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

// reserveBody reserves n more bytes for the request's body. The first reservation selects the pool.
func (r *reservation) reserveBody(ctx context.Context, n int64) error {
	if r.memoryBudget == nil || n <= unreservedBytes {
		return nil
	}
	if r.pool == nil {
		r.pool = r.requests
		if n <= smallBytes {
			r.pool = r.smallRequests
		}
	}
	r.body.requested += n
	return r.reserve(ctx, r.pool.quota, &r.body, 0)
}

// reserveResponse reserves n more bytes for the response. Its first reservation must leave as much to other responses,
// because long polls that began on an idle server may all ask for a large one at once.
func (r *reservation) reserveResponse(ctx context.Context, n int64) error {
	if r.memoryBudget == nil {
		return nil
	}
	r.response.requested += n
	if r.response.requested <= smallBytes {
		return nil
	}
	headroom := n
	if r.response.held > 0 {
		headroom = 0
	}
	return r.reserve(ctx, r.responses, &r.response, headroom)
}

// reserve acquires what u has requested and does not hold yet. A request for more than the quota reserves all of it.
func (r *reservation) reserve(ctx context.Context, q *quota, u *usage, headroom int64) error {
	const message = "too many requests and responses are in memory at once"
	n := min(u.requested, q.size) - u.held
	if n == 0 { // acquire would fail while others wait
		return nil
	}
	var deadline time.Time
	if !r.holdsLarge() {
		deadline = time.Now().Add(memoryWait)
	}
	if ok := q.acquire(ctx, r.request, n, min(headroom, q.size-n), deadline); !ok {
		return r.refusal(ctx, message)
	}
	if q != r.smallRequests.quota {
		if ok := r.total.acquire(ctx, r.request, n, 0, deadline); !ok {
			q.release(n)
			return r.refusal(ctx, message)
		}
	}
	u.held += n
	return nil
}

// refusal returns the error of a request that did not get its memory.
func (r *reservation) refusal(ctx context.Context, message string) error {
	if ctx.Err() != nil {
		return &queue.Error{Op: "serve", Kind: queue.KindCanceled, Err: ctx.Err()}
	}
	return r.throttled(message)
}

func (r *reservation) throttled(message string) error {
	return &queue.Error{Op: "serve", Kind: queue.KindThrottled, Limit: r.total.size, RetryAfter: time.Second, Message: message}
}

// holdsLarge reports whether the request holds a part of memoryBudget.total.
func (r *reservation) holdsLarge() bool {
	return r.response.held > 0 || r.body.held > 0 && r.pool == r.requests
}

// contended reports whether the request holds memory that others are waiting for.
func (r *reservation) contended() bool {
	return r.body.held > 0 && r.pool.waiting.Load() > 0 ||
		r.response.held > 0 && r.responses.waiting.Load() > 0 ||
		r.holdsLarge() && r.total.waiting.Load() > 0
}

// release returns the reserved memory to the budget.
func (r *reservation) release() {
	r.releaseWait()
	r.releaseBody()
	if r.response.held > 0 {
		r.giveBack(r.responses, r.response.held)
		r.response.held = 0
	}
}

func (r *reservation) releaseBody() {
	if r.admittedTo != "" {
		r.pool.topics.release(r.admittedTo, r.body.held)
		r.admittedTo = ""
	}
	r.shrinkBody(0)
	r.pool = nil
}

// releaseSmallBody ends the reservation of a small body that has been decoded, so that a long poll does not keep it.
func (r *reservation) releaseSmallBody() {
	if r.body.held > 0 && r.pool == r.smallRequests {
		r.releaseBody()
	}
}

// shrinkBody releases what the body has reserved beyond n bytes.
func (r *reservation) shrinkBody(n int64) {
	r.body.requested = n
	if r.body.held > n {
		r.giveBack(r.pool.quota, r.body.held-n)
		r.body.held = n
	}
}

// giveBack is the counterpart of reservation.reserve.
func (m *memoryBudget) giveBack(q *quota, n int64) {
	if q != m.smallRequests.quota {
		m.total.release(n)
		m.released.Add(n)
		m.idle.Reset(memoryIdle)
	}
	q.release(n)
}
