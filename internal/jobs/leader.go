package jobs

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/store/lease"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// LeaseName is the name of the leader's lease, which is held for as long as the process lives. Scaling and the
	// compaction of a segment have leases of their own, for single runs.
	LeaseName = "background"
	// LeaseTTL is how long the others wait for a leader that does not renew its lease before one of them takes over.
	// Each of them reads the lease about once in that time; the leader renews it every renewEvery.
	LeaseTTL   = time.Minute
	renewEvery = LeaseTTL / 2
	// releaseTimeout bounds the release of the lease by a leader that stops.
	releaseTimeout = 3 * time.Second
)

// runInFleet works while this process is the leader, and observes the lease while another is. When ctx ends a leader
// releases the lease, so that another process takes over when it next reads it.
func (w *Worker) runInFleet(ctx context.Context) {
	for ctx.Err() == nil {
		held, err := w.Leases.Acquire(ctx, LeaseName, LeaseTTL)
		if err == nil {
			w.lead(ctx, held)
			continue
		}
		// What it has seen of its own writes is of no use: a new leader begins with a review.
		w.DelayTimer.Forget()
		rest := LeaseTTL
		var e *queue.Error
		switch {
		case errors.As(err, &e) && e.RetryAfter > 0:
			rest = min(e.RetryAfter, LeaseTTL)
		case ctx.Err() == nil:
			w.Logger.Warn("read the leader's lease", "error", err)
		}
		sleep(ctx, rest)
	}
}

// lead works until the lease is lost or ctx ends.
func (w *Worker) lead(ctx context.Context, held *lease.Held) {
	w.Logger.Info("leading: this process does the background work of all")
	working, stop := context.WithCancel(ctx)
	var work sync.WaitGroup
	work.Go(func() { w.work(working, FleetScanInterval) })
	w.keep(ctx, held)
	stop()
	work.Wait()
	if ctx.Err() == nil {
		w.Logger.Info("another process leads now")
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), releaseTimeout)
	defer cancel()
	if err := held.Release(ctx); err != nil {
		w.Logger.Info("the leader's lease could not be released, and expires", "error", err)
	}
}

// keep renews the lease until it is lost or ctx ends.
func (w *Worker) keep(ctx context.Context, held *lease.Held) {
	for sleep(ctx, renewEvery) {
		err := held.Commit(ctx, held.Value())
		for err != nil && queue.Retryable(err) && held.Valid() && sleep(ctx, time.Second) {
			err = held.Commit(ctx, held.Value())
		}
		if err != nil {
			if ctx.Err() == nil {
				w.Logger.Warn("the leader's lease could not be renewed", "error", err)
			}
			return
		}
	}
}

// sleep says whether the time has passed before ctx ended.
func sleep(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-ctx.Done():
		return false
	case <-timer.C:
		return true
	}
}
