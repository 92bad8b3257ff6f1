package consume

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxQueuedReverts bounds the memory of a RevertQueue. It is a limit on the sum of revert.weight.
	maxQueuedReverts = 100_000
	// revertBatch is how many reverts share one cleanupTimeout.
	revertBatch = 64
	// revertRetryDelay follows a failed attempt. While a claim may still be written, the delay between successful
	// attempts doubles from there up to maxRevertDelay.
	revertRetryDelay = 250 * time.Millisecond
	maxRevertDelay   = 5 * time.Second
	// revertDrainTimeout limits how long reverts delay a graceful stop.
	revertDrainTimeout = 2 * time.Second
)

// RevertQueue holds the reverts that their requests could not finish (see revert.go). It outlives the Services of a
// server, which a failover replaces. It is safe for concurrent use, but only one call of Run or RetryDue may be in progress.
type RevertQueue struct {
	added chan struct{}

	mu      sync.Mutex // guards the fields below, and the schedules of the entries
	entries []*queuedRevert
	weight  int
}

type queuedRevert struct {
	revert
	// watchUntil is when the claim is no longer expected to be written. After giveUpAt even a failure is not retried.
	watchUntil, giveUpAt time.Time
	due                  time.Time
	delay                time.Duration
}

// NewRevertQueue returns an empty queue.
func NewRevertQueue() *RevertQueue { return &RevertQueue{added: make(chan struct{}, 1)} }

// add queues a revert whose claim may be written during the next watch. It returns false if q is nil or full.
func (q *RevertQueue) add(r revert, watch time.Duration) bool {
	if q == nil {
		return false
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.weight+r.weight() > maxQueuedReverts {
		return false
	}
	now := time.Now()
	q.weight += r.weight()
	q.entries = append(q.entries, &queuedRevert{
		revert: r, watchUntil: now.Add(watch), giveUpAt: now.Add(queue.MaxVisibilityTimeout), due: now, delay: revertRetryDelay,
	})
	select {
	case q.added <- struct{}{}:
	default:
	}
	return true
}

// Run retries the reverts through the Service that current returns, until ctx ends. It then makes a last attempt at each,
// for at most revertDrainTimeout in all. An empty queue needs no timer and no store call.
func (q *RevertQueue) Run(ctx context.Context, current func() *Service) {
	for ctx.Err() == nil {
		var due <-chan time.Time
		if at, ok := q.NextDue(); ok {
			due = time.After(time.Until(at))
		}
		select {
		case <-ctx.Done():
		case <-q.added:
		case <-due:
			if !q.RetryDue(ctx, current()) {
				_ = backoff.Sleep(ctx, revertRetryDelay) // a long queue must not flood a store that is down
			}
		}
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), revertDrainTimeout)
	defer cancel()
	q.retry(ctx, current(), q.find(maxQueuedReverts, func(*queuedRevert) bool { return true }))
}

// NextDue returns when RetryDue has work. ok is false if the queue is empty.
func (q *RevertQueue) NextDue() (at time.Time, ok bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.entries) == 0 {
		return at, false
	}
	return slices.MinFunc(q.entries, compareDue).due, true
}

func compareDue(a, b *queuedRevert) int { return a.due.Compare(b.due) }

// RetryDue is one step of Run: it attempts a batch of the reverts that are due, and reports whether any attempt succeeded.
func (q *RevertQueue) RetryDue(ctx context.Context, s *Service) bool {
	ctx, cancel := context.WithTimeout(ctx, cleanupTimeout)
	defer cancel()
	now := time.Now()
	return q.retry(ctx, s, q.find(revertBatch, func(e *queuedRevert) bool { return !e.due.After(now) }))
}

// find returns up to limit matching entries, the most overdue first.
func (q *RevertQueue) find(limit int, match func(*queuedRevert) bool) (found []*queuedRevert) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, e := range q.entries {
		if match(e) {
			found = append(found, e)
		}
	}
	slices.SortStableFunc(found, compareDue)
	return found[:min(limit, len(found))]
}

// retry attempts each entry once, and then removes or reschedules it. It reports whether any attempt succeeded.
func (q *RevertQueue) retry(ctx context.Context, s *Service, batch []*queuedRevert) bool {
	var succeeded atomic.Bool
	began, finished := time.Now(), make(map[*queuedRevert]bool)
	parallel.For(len(batch), func(i int) {
		e := batch[i]
		pending, err := e.attempt(ctx, s)
		again := false
		switch {
		case err == nil:
			succeeded.Store(true)
			again = pending && began.Before(e.watchUntil)
		case !isPermanent(err) && began.Before(e.giveUpAt):
			again = true
		default:
			s.logAbandonedRevert(ctx, err)
		}

		q.mu.Lock()
		defer q.mu.Unlock()
		e.delay = min(2*e.delay, maxRevertDelay)
		if err != nil {
			e.delay = revertRetryDelay
		}
		e.due = time.Now().Add(e.delay)
		if !again {
			finished[e] = true
			q.weight -= e.weight()
		}
	})
	q.mu.Lock()
	defer q.mu.Unlock()
	q.entries = slices.DeleteFunc(q.entries, func(e *queuedRevert) bool { return finished[e] })
	return succeeded.Load()
}
