package keylock

import (
	"context"
	"time"
)

// Scheduler decides, in place of a Group, when batches start. It lets a program that cannot use testing/synctest, such
// as the cost model, run the users of Groups in simulated time.
type Scheduler interface {
	// Do adds the call's item to a batch, and returns after that batch has been served. It returns false at once
	// to leave the call to the Group, as it must for the calls that Batch.Serve makes.
	Do(Call) bool
}

// Call is a call of Group.Do that is passed to a Scheduler.
type Call struct {
	// Key is equal for the calls that have the same Group and key.
	Key  any
	Item any
	// Interval is the Group's GroupOptions.Interval. It applies for PacedFor after PacedFrom calls with the same Key
	// were running or waiting at once.
	Interval, PacedFor time.Duration
	PacedFrom          int
	// NewBatch returns a batch that contains only Item.
	NewBatch func() Batch
}

// Batch is the items that a Scheduler serves together.
type Batch interface {
	// Add adds the Item of another call with the same Key. It returns false if the item does not fit.
	Add(item any) bool
	// Serve runs the serve function of the first call, and reports whether the next batch must wait for the interval.
	Serve() (startsInterval bool)
}

type schedulerKey struct{}

// WithScheduler returns a context with which Group.Do passes its call to s, and ignores cancellation.
func WithScheduler(ctx context.Context, s Scheduler) context.Context {
	return context.WithValue(ctx, schedulerKey{}, s)
}

func (g *group[K, T]) schedule(ctx context.Context, s Scheduler, key K, item T, serve func(context.Context, []T)) bool {
	return s.Do(Call{
		Key: [2]any{g, key}, Item: item, Interval: g.opts.Interval,
		PacedFor: contentionIntervals * g.opts.Interval, PacedFrom: contentionCalls,
		NewBatch: func() Batch {
			return &scheduledBatch[K, T]{group: g, batch: batch[T]{items: []T{item}}, serve: func(items []T) { serve(ctx, items) }}
		},
	})
}

type scheduledBatch[K, T comparable] struct {
	batch[T]
	group *group[K, T]
	serve func([]T)
}

// Add implements Batch.
func (b *scheduledBatch[K, T]) Add(item any) bool {
	typed, ok := item.(T)
	if !ok || !b.group.fits(&b.batch, typed) {
		return false
	}
	b.items = append(b.items, typed)
	return true
}

// Serve implements Batch.
func (b *scheduledBatch[K, T]) Serve() bool {
	b.serve(b.items)
	startsInterval := b.group.opts.StartsInterval
	return startsInterval == nil || startsInterval(b.items)
}
