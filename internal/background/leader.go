package background

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/store/lease"
)

const (
	// LeaseName is the name of the leader's lease, which a process holds for as long as it lives. Scaling and the
	// compaction of a segment have their own leases, which last for one run.
	LeaseName = "background"
	// LeaseTTL is how long the other processes wait for a leader that does not renew its lease, before one of them
	// takes over, where store calls cost money. Each of them reads the lease about once in that time.
	LeaseTTL = time.Minute
	// RenewInterval is how often the leader renews that lease.
	RenewInterval = LeaseTTL / 2
	// releaseTimeout bounds the time that a stopping leader spends releasing the lease.
	releaseTimeout = 3 * time.Second
)

// runInFleet works while this process leads, and polls the lease while another one does. When ctx ends, a leader
// releases the lease, so that another process takes over at its next poll.
func (w *Worker) runInFleet(ctx context.Context) {
	var warned time.Time
	runner := lease.Runner{
		Keeper: w.Leases, Name: LeaseName, TTL: w.timing.leaseTTL, RenewInterval: w.timing.renew, ReleaseTimeout: releaseTimeout,
		Standby: func(err error, retryAfter time.Duration) (time.Duration, bool) {
			w.follow(ctx)
			if retryAfter > 0 {
				return min(retryAfter, w.timing.leasePoll), true
			}
			if ctx.Err() == nil && time.Since(warned) >= LeaseTTL {
				warned = time.Now()
				w.Logger.Warn("read the leader's lease", "error", err)
			}
			return w.timing.leasePoll, true
		},
	}
	for ctx.Err() == nil {
		led, err := runner.Run(ctx, w.lead)
		switch {
		case ctx.Err() == nil: // a follower never gives up, and a leader works until a renewal fails
			w.Logger.Warn("the leader's lease could not be renewed", "error", err)
			w.Logger.Info("this process is no longer the leader")
		case led && err != nil:
			w.Logger.Info("the leader's lease could not be released and will expire", "error", err)
		}
	}
}

// follow is what a follower does after each poll of the lease. Unless calls are paid, it promotes the delayed messages
// that it has stored itself, because they may be due before the leader has read the index again.
func (w *Worker) follow(ctx context.Context) {
	if w.PaidCalls {
		w.Timers.TakeAll() // they would only grow
	} else {
		w.promoteDue(ctx)
	}
}

// lead works until ctx ends. The tasks do not commit under this lease: those that need fencing have their own.
func (w *Worker) lead(ctx context.Context, _ *lease.Held) error {
	w.Logger.Info("leading: this process runs the background tasks of the fleet")
	w.work(ctx)
	return nil
}
