package workload

import (
	"context"
	"time"
)

// nextFunc returns the next batch for a sender that has made the given number of calls: the first sequence number, the
// count and the timestamp. more is false when no messages remain. It is safe for concurrent use.
type nextFunc func(calls int) (first, n int64, due time.Duration, more bool)

// closedLoop returns batches on demand until the sequence numbers or the time run out. Every sender gets at least one
// batch, however slowly it started.
func (r *run) closedLoop(limit int64, duration time.Duration) nextFunc {
	over := r.now() + duration
	return func(calls int) (int64, int64, time.Duration, bool) {
		now := r.now()
		if now >= over && calls > 0 {
			return 0, 0, 0, false
		}
		first, n := r.ledger.reserve(int64(r.workload.Batch))
		n = min(n, limit-first)
		if n <= 0 {
			return 0, 0, 0, false
		}
		return first, n, now, true
	}
}

// lag limits how far an open loop's senders may fall behind, relative to the loop's duration, before the remaining
// messages are abandoned.
const lag = 3

// openLoop dispatches count messages at fixed intervals, whether or not earlier ones have been acknowledged. A message
// that has to wait for a sender is stamped with its due time.
func (r *run) openLoop(ctx context.Context, count int64, duration time.Duration) nextFunc {
	count = min(count, int64(duration.Seconds()*float64(r.workload.Rate)))
	began := r.now()
	due := make(chan time.Duration, count)
	go func() {
		defer close(due)
		for i := range count {
			at := began + time.Duration(i)*time.Second/time.Duration(r.workload.Rate)
			if wait := at - r.now(); wait > 0 {
				select {
				case <-ctx.Done():
					return
				case <-time.After(wait):
				}
			}
			due <- at
		}
	}()
	return func(int) (int64, int64, time.Duration, bool) {
		at, more := <-due
		if !more || r.now() > began+lag*duration {
			return 0, 0, 0, false
		}
		first, n := r.ledger.reserve(1)
		return first, n, at, n == 1
	}
}
