// Package leases uses leases the way Spillway's processes do, and records each step for the lease model of
// tests/support/history. The simulator and tests/crash/linearizability share it.
package leases

import (
	"context"
	"errors"
	"time"

	"github.com/spillway-mq/spillway/internal/store/lease"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/history"
)

// Options configure one use of a lease.
type Options struct {
	Keeper *lease.Keeper
	Client int
	Name   string
	TTL    time.Duration
	// Attempts is the maximum number of attempts to acquire the lease. Commits is the number of writes under it, each
	// followed by Pause.
	Attempts, Commits int
	Pause             time.Duration
	// LetExpire lets the lease expire instead of releasing it.
	LetExpire bool
	// Value is the first value to commit. Each later commit adds 1.
	Value uint64
	// Record records a step. It must call do, which performs the step and fills in its outcome.
	Record func(step history.Lease, do func(*history.Lease))
}

// Use acquires the lease, commits under it, and then releases it or lets it expire. It returns the lease's epoch, or 0
// if the lease was not acquired.
func Use(ctx context.Context, o Options) uint64 {
	step := history.Lease{Span: history.Span{Client: o.Client}, Name: o.Name, Kind: history.Acquire, TTL: o.TTL}
	var held *lease.Held
	for range o.Attempts {
		var err error
		o.Record(step, func(op *history.Lease) {
			held, err = o.Keeper.Acquire(ctx, o.Name, o.TTL)
			op.Outcome = history.OutcomeOf(err, queue.CodeConflict)
			if err == nil {
				op.Epoch, op.Value = uint64(held.Epoch()), held.Value()
			}
		})
		var e *queue.Error
		if err == nil || !errors.As(err, &e) || e.RetryAfter == 0 {
			break
		}
		Sleep(ctx, e.RetryAfter)
	}
	if held == nil {
		return 0
	}
	step.Epoch = uint64(held.Epoch())
	for i := range o.Commits + 1 {
		step.Kind = history.Holds
		o.Record(step, func(op *history.Lease) {
			op.Outcome = history.NoEffect
			if held.Valid() {
				op.Outcome = history.OK
			}
		})
		if i == o.Commits {
			break
		}
		var err error
		step.Kind, step.Value = history.Commit, o.Value+uint64(i)
		o.Record(step, func(op *history.Lease) {
			err = held.Commit(ctx, step.Value)
			op.Outcome = history.OutcomeOf(err, queue.CodeFenced)
		})
		if err != nil && (!queue.Retryable(err) || history.OutcomeOf(err) == history.Unknown) {
			return step.Epoch // the lease must not be used after such an error
		}
		Sleep(ctx, o.Pause)
	}
	if !o.LetExpire {
		step.Kind = history.ReleaseLease
		o.Record(step, func(op *history.Lease) { op.Outcome = history.OutcomeOf(held.Release(ctx), queue.CodeFenced) })
	}
	return step.Epoch
}

// Sleep sleeps for d, or until ctx is done.
func Sleep(ctx context.Context, d time.Duration) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
}
