// Package leases takes leases as the system's processes do, and records each step for the models of tests/support/history. The
// simulator and tests/crash/linearizability share it.
package leases

import (
	"context"
	"errors"
	"time"

	"github.com/spillway-mq/spillway/internal/store/lease"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/history"
)

// Options say how a process uses a lease once.
type Options struct {
	Keeper *lease.Keeper
	Client int
	Name   string
	TTL    time.Duration
	// Tries is how often it asks for the lease at most, waiting as it is told; Commits is how often it writes under
	// it, with Pause after each.
	Tries, Commits int
	Pause          time.Duration
	// LetExpire: it does not release the lease, so that it expires.
	LetExpire bool
	// Value is the first that it writes; those after it count up.
	Value uint64
	// Record records a step: do makes it and fills in the answer.
	Record func(step history.Lease, do func(*history.Lease))
}

// Use takes the lease, holds it for a while, and releases or forgets it. It gives the lease's epoch; 0 if it was not to
// be had.
func Use(ctx context.Context, o Options) uint64 {
	step := history.Lease{Span: history.Span{Client: o.Client}, Name: o.Name, Kind: history.Acquire, TTL: o.TTL}
	var held *lease.Held
	for range o.Tries {
		var err error
		o.Record(step, func(op *history.Lease) {
			held, err = o.Keeper.Acquire(ctx, o.Name, o.TTL)
			if op.Answer = history.AnswerOf(err, queue.CodeConflict); err == nil {
				op.Epoch, op.Value = uint64(held.Epoch()), held.Value()
			}
		})
		var e *queue.Error
		if err == nil || !errors.As(err, &e) || e.RetryAfter == 0 {
			break
		}
		Rest(ctx, e.RetryAfter)
	}
	if held == nil {
		return 0
	}
	step.Epoch = uint64(held.Epoch())
	for i := range o.Commits + 1 {
		step.Kind = history.Holds
		o.Record(step, func(op *history.Lease) {
			if op.Answer = history.NoEffect; held.Valid() {
				op.Answer = history.OK
			}
		})
		if i == o.Commits {
			break
		}
		var err error
		step.Kind, step.Value = history.Commit, o.Value+uint64(i)
		o.Record(step, func(op *history.Lease) {
			err = held.Commit(ctx, step.Value)
			op.Answer = history.AnswerOf(err, queue.CodeFenced)
		})
		if err != nil && (!queue.Retryable(err) || history.AnswerOf(err) == history.Unknown) {
			return step.Epoch // it is not to be used any more
		}
		Rest(ctx, o.Pause)
	}
	if !o.LetExpire {
		step.Kind = history.ReleaseLease
		o.Record(step, func(op *history.Lease) { op.Answer = history.AnswerOf(held.Release(ctx), queue.CodeFenced) })
	}
	return step.Epoch
}

// Rest lets time pass, unless ctx ends.
func Rest(ctx context.Context, d time.Duration) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
}
