package boltmeta

import (
	"slices"
	"sync"
	"sync/atomic"

	"github.com/spillway-mq/spillway/internal/lib/tasks"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The states of a request. It leaves the waiting state once, when the committer takes it or its caller cancels it.
const (
	waiting int32 = iota
	taken
	canceled
)

type request struct {
	ops   []meta.Op
	state atomic.Int32
	done  chan struct{} // closed by the committer after it has set results and err
	// results and err belong to the committer until done is closed.
	results []meta.Result
	err     error
}

func newRequest(ops []meta.Op) *request {
	return &request{ops: ops, done: make(chan struct{})}
}

func (r *request) take() bool   { return r.state.CompareAndSwap(waiting, taken) }
func (r *request) cancel() bool { return r.state.CompareAndSwap(waiting, canceled) }

// grows reports whether the request adds messages or resources, which can wait while the disk is full. All other
// requests may be needed to free space, and may use up the headroom.
func (r *request) grows() bool {
	return slices.ContainsFunc(r.ops, func(op meta.Op) bool {
		put, ok := op.(meta.Put)
		if !ok {
			_, appends := op.(record.Append)
			return appends
		}
		switch put.Record.Kind() {
		case meta.KindPayload:
			return true
		case meta.KindDelayed, meta.KindTopic, meta.KindSubscription, meta.KindSchedule:
			return put.If == meta.Absent()
		default:
			return false
		}
	})
}

// requestQueue passes requests to the committer.
type requestQueue struct {
	limit int
	wake  chan struct{} // holds a token when there may be work

	closed atomic.Bool // written under mu

	mu      sync.Mutex // guards waiting
	waiting []*request
}

func (q *requestQueue) init(limit int) {
	q.limit = limit
	q.wake = make(chan struct{}, 1)
}

func (q *requestQueue) add(r *request) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed.Load() {
		return errClosed()
	}
	if len(q.waiting) >= q.limit {
		return &queue.Error{Op: "queue request", Kind: queue.KindThrottled, Message: "too many requests are waiting for the disk"}
	}
	q.waiting = append(q.waiting, r)
	q.signal()
	return nil
}

func (q *requestQueue) signal() { tasks.Signal(q.wake) }

// take removes up to n requests and returns them in the reused slice into. It also reports whether the queue is now
// closed and empty.
func (q *requestQueue) take(n int, into []*request) (batch []*request, ended bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	n = min(n, len(q.waiting))
	batch = into[:0]
	batch = append(batch, q.waiting[:n]...)
	rest := copy(q.waiting, q.waiting[n:])
	clear(q.waiting[rest:]) // for the garbage collector
	q.waiting = q.waiting[:rest]
	if rest > 0 {
		q.signal()
	}
	return batch, q.closed.Load() && rest == 0
}

func (q *requestQueue) len() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.waiting)
}

// close makes the queue reject further requests. It reports false if the queue was already closed.
func (q *requestQueue) close() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	defer q.signal()
	return !q.closed.Swap(true)
}
