package backoff

import (
	"context"
	"iter"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Retry is the state of one retry loop. It counts the attempts, waits between them, and ends the loop when the limit is
// reached or the context ends during a wait:
//
//	retry := backoff.Retry{Limit: maxAttempts, Delay: backoff.Contention, Jitter: ids.Jitter}
//	for range retry.Attempts(ctx) {
//		if err = write(ctx); !queue.Retryable(err) {
//			return err
//		}
//	}
//
// It is not safe for concurrent use.
type Retry struct {
	// Limit is the maximum number of attempts, including the first. 0 means that only the context ends the loop.
	Limit int
	// Delay is the policy for the waits. Every retry advances it, even one whose wait is skipped.
	Delay queue.Backoff
	// Jitter randomizes each wait, and may be nil.
	Jitter func(time.Duration) time.Duration
	// Immediate is the number of retries that are made without a wait, before Delay begins.
	Immediate int
	// WaitAfterLast adds a wait after the last attempt, which slows down a caller that repeats the whole operation at once.
	WaitAfterLast bool

	attempt  int
	skipWait bool
	canceled bool
}

// Attempts yields the number of each attempt, from 0. The loop's body returns or breaks when it needs no further attempt.
// The first attempt is made even if ctx has ended.
func (r *Retry) Attempts(ctx context.Context) iter.Seq[int] {
	// This must stay small enough to be inlined, so that a loop allocates nothing.
	return func(yield func(int) bool) {
		for yield(r.attempt) && r.Next(ctx) {
		}
	}
}

// Next follows a failed attempt: it waits, and reports whether another attempt may be made. Attempts calls it. Call it
// directly in a loop that also repeats for other reasons, such as one that works through a list.
func (r *Retry) Next(ctx context.Context) bool {
	last, step := r.IsLast(), r.attempt-r.Immediate
	wait := step >= 0 && !r.skipWait && (!last || r.WaitAfterLast)
	r.attempt, r.skipWait = r.attempt+1, false
	r.canceled = wait && r.Delay.Wait(ctx, step, r.Jitter) != nil
	return !last && !r.canceled
}

// SkipWait omits the wait after the current attempt, for a failure that has already shown how to succeed.
func (r *Retry) SkipWait() { r.skipWait = true }

// Reset makes the next attempt the first again. A loop calls it when it has made progress.
func (r *Retry) Reset() { r.attempt = 0 }

// Attempt returns the number of the current attempt, from 0.
func (r *Retry) Attempt() int { return r.attempt }

// IsLast reports whether the current attempt is the last that Limit allows.
func (r *Retry) IsLast() bool { return r.Limit > 0 && r.attempt >= r.Limit-1 }

// Canceled reports whether the loop has ended because its context ended during a wait.
func (r *Retry) Canceled() bool { return r.canceled }
