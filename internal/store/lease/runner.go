package lease

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// renewRetryInterval is the pause between the attempts of a renewal.
const renewRetryInterval = time.Second

// Runner is the life cycle of work that one process at a time does under a lease: acquire the lease or stand by, work, and
// release it. Run performs all of these steps. Work that is one part of a periodic round calls Acquire in each round
// instead, and keeps the lease between rounds until it calls Release.
//
// Keeper, Name and TTL are required. A Runner is not safe for concurrent use.
type Runner struct {
	Keeper *Keeper
	// Name may change only while the lease is not held.
	Name string
	TTL  time.Duration
	// Standby is called after each failed attempt to acquire the lease, with the error and its RetryAfter, if any. It
	// decides whether to make another attempt, and after what pause. Without Standby there is one attempt.
	Standby func(err error, retryAfter time.Duration) (pause time.Duration, retry bool)
	// RenewInterval, if positive, makes Run renew the lease while the work runs, and cancel the work if that fails. The
	// work must not use its Held then. With 0, the work renews the lease by its own commits.
	RenewInterval time.Duration
	// ReleaseTimeout, if positive, is the time that a release gets whether or not its context has ended, so that the
	// successor of a stopping process need not wait for the TTL.
	ReleaseTimeout time.Duration

	held *Held
}

// Run acquires the lease, calls work, and releases the lease. It reports whether work was called. That another process
// holds the lease is not an error.
func (r *Runner) Run(ctx context.Context, work func(context.Context, *Held) error) (ran bool, err error) {
	acquired, err := r.Acquire(ctx)
	if !acquired {
		return false, err
	}
	if r.RenewInterval > 0 {
		err = r.workAndRenew(ctx, work)
	} else {
		err = work(ctx, r.held)
	}
	if releaseErr := r.Release(ctx); !queue.Is(releaseErr, queue.KindFenced) {
		err = errors.Join(err, releaseErr)
	}
	return true, err
}

// Acquire acquires the lease, unless the runner already has it. It returns false without an error if another process holds
// the lease.
func (r *Runner) Acquire(ctx context.Context) (bool, error) {
	for r.held == nil {
		held, err := r.Keeper.Acquire(ctx, r.Name, r.TTL)
		if err == nil {
			r.held = held
			break
		}
		if retry := r.standBy(ctx, err); retry {
			continue
		}
		if queue.Is(err, queue.KindConflict) {
			return false, nil
		}
		return false, err
	}
	return true, nil
}

// standBy waits after a failed attempt, and reports whether to make another.
func (r *Runner) standBy(ctx context.Context, err error) bool {
	if r.Standby == nil {
		return false
	}
	var retryAfter time.Duration
	if e, ok := errors.AsType[*queue.Error](err); ok {
		retryAfter = e.RetryAfter
	}
	pause, retry := r.Standby(err, retryAfter)
	return retry && backoff.Sleep(ctx, pause) == nil
}

// Held returns the lease that the runner has acquired, or nil. The lease may have been lost since.
func (r *Runner) Held() *Held { return r.held }

// Release releases the lease, if the runner has it. After an error the lease expires instead.
func (r *Runner) Release(ctx context.Context) error {
	held := r.held
	if held == nil {
		return nil
	}
	r.held = nil
	if r.ReleaseTimeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(context.WithoutCancel(ctx), r.ReleaseTimeout)
		defer cancel()
	}
	return held.Release(ctx)
}

// Abandon gives up a lease that could not be renewed. It makes no store call, since a release would fail as well.
func (r *Runner) Abandon() { r.held = nil }

// workAndRenew renews the lease while work runs, and returns only after work has.
func (r *Runner) workAndRenew(ctx context.Context, work func(context.Context, *Held) error) error {
	working, stop := context.WithCancel(ctx)
	var worker sync.WaitGroup
	var workErr error
	worker.Go(func() {
		defer stop()
		workErr = work(working, r.held)
	})
	renewErr := r.renew(working)
	stop()
	worker.Wait()
	if renewErr != nil && ctx.Err() == nil {
		r.Abandon()
	}
	return errors.Join(renewErr, workErr)
}

// renew renews the lease until that fails, or until ctx ends, which is not an error.
func (r *Runner) renew(ctx context.Context) error {
	for pause := r.RenewInterval; backoff.Sleep(ctx, pause) == nil; {
		err := r.held.Commit(ctx, r.held.Value())
		switch {
		case err == nil:
			pause = r.RenewInterval
		case queue.Retryable(err) && r.held.Valid():
			pause = renewRetryInterval
		case ctx.Err() == nil:
			return err
		}
	}
	return nil
}
