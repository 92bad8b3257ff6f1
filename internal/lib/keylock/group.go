package keylock

import (
	"context"
	"slices"
	"sync"
	"time"
)

const (
	// contentionCalls is how many calls must be in a key's queue at once, running or waiting, for the key to be paced.
	// One or two callers would save little by waiting, and each would be limited to one call an interval.
	contentionCalls = 3
	// contentionIntervals is for how many intervals a key stays paced after its queue last held contentionCalls.
	contentionIntervals = 5
	// lingerCalls is how many calls must be in a key's queue when a batch finishes, for the next batch to linger.
	lingerCalls = 8
	// lingerBatches bounds the linger as a multiple of the time that the previous batch took, so that it is short where
	// batches are cheap.
	lingerBatches = 8
)

// GroupOptions configure a Group. Only MaxBatch is required.
type GroupOptions[T any] struct {
	// MaxBatch is the largest number of items in a batch.
	MaxBatch int
	// Fits reports whether item may join a batch that is not empty. It runs under the Group's mutex.
	Fits func(batch []T, item T) bool
	// Interval is the shortest time between the starts of two batches of a paced key. A key is paced for five intervals
	// after three calls were running or waiting at once. A batch that is full does not wait for the interval.
	Interval time.Duration
	// Linger lets callers that repeat their calls share one batch instead of taking turns. If eight or more calls are running
	// or waiting when a batch finishes, the next batch waits until there are as many again, but at most this long after the
	// finish. It cannot be combined with Interval.
	Linger time.Duration
	// Weight, unless nil, returns the number of calls that an item stands for. It matters only for Interval and Linger.
	Weight func(item T) int
	// StartsInterval, unless nil, reports whether a batch that has been served counts for Interval. If it does not, the
	// next batch does not wait for it. It runs under the Group's mutex.
	StartsInterval func(batch []T) bool
	// MaxWait is how long a batch waits for the previous one to finish, after which both run at once. With 0, batches of
	// a key never overlap.
	MaxWait time.Duration
}

// Group coalesces concurrent calls for the same key. Calls that arrive while a batch is being served form the next
// batch, which the first of them serves. A lone caller is served immediately. Create a Group with NewGroup. It is safe
// for concurrent use.
//
// Group is an interface to keep builds fast, as package lru explains.
type Group[K, T comparable] interface {
	// Do returns after a batch that contains item has been served, by the serve function of this call or of another call
	// for the same key. For a single item, serve receives the context of that item's call. For several, it receives the
	// context of the first without its cancellation. The items of concurrent calls must differ.
	//
	// If ctx is done before the batch starts, Do returns the context's cause and item is not served. Once the batch has
	// started, Do waits for it regardless of ctx.
	Do(ctx context.Context, key K, item T, serve func(ctx context.Context, items []T)) error
	// State reports whether a call for key would have to wait (busy), and whether it is already certain that the call would
	// wait for the interval (paced).
	State(key K) (busy, paced bool)
	// Len returns the number of keys that have calls or are still paced.
	Len() int
}

type group[K, T comparable] struct {
	opts GroupOptions[T]

	mu     sync.Mutex // guards the maps and the fields of every batch that has not started
	latest map[K]*batch[T]
	// calls counts the running and waiting calls of each key. It is empty without Interval and Linger.
	calls map[K]int
}

// batch is the calls that are served together. The batches of a key form a chain, in which each waits for its
// predecessor.
type batch[T any] struct {
	items []T
	ctxs  []context.Context //nolint:containedctx // of the waiting calls, one for each item
	// firstItem backs items for a lone caller, which then costs one allocation.
	firstItem [1]T

	// started is when serve was called. It is zero while calls can join or leave.
	started  time.Time
	finished bool
	// exempt is set if the batch has finished without starting an interval.
	exempt bool
	// paced is set once the batch waits for the interval.
	paced bool
	// pacedUntil is when the key stops being paced, unless its queue reaches contentionCalls again.
	pacedUntil time.Time
	// callsAtFinish is set if the next batch is to linger, which it does until pacedUntil at most. awaitedCalls has the
	// same value in that next batch.
	callsAtFinish, awaitedCalls int
	// done is closed when the batch has finished, and full when a call has started the next batch or the awaited calls
	// have arrived. Each is created by the first call that waits for it.
	done, full chan struct{}
	isFull     bool
}

func (b *batch[T]) markFull() {
	if b.full != nil && !b.isFull {
		b.isFull = true
		close(b.full)
	}
}

// NewGroup returns a Group that serves callers in arrival order.
func NewGroup[K, T comparable](opts GroupOptions[T]) Group[K, T] {
	return &group[K, T]{opts: opts, latest: make(map[K]*batch[T]), calls: make(map[K]int)}
}

// Do implements Group.
func (g *group[K, T]) Do(ctx context.Context, key K, item T, serve func(ctx context.Context, items []T)) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if s, ok := ctx.Value(schedulerKey{}).(Scheduler); ok && g.schedule(ctx, s, key, item, serve) {
		return nil
	}
	now := time.Now()
	g.mu.Lock()
	prev, calls := g.latest[key], g.countCalls(key, g.weight(item))
	if prev == nil || prev.finished && !now.Before(g.nextStart(key, prev)) {
		b := &batch[T]{started: now, firstItem: [1]T{item}}
		if prev != nil {
			b.pacedUntil = prev.pacedUntil
		}
		if g.opts.Interval > 0 && g.weight(item) >= contentionCalls {
			b.pacedUntil = now.Add(contentionIntervals * g.opts.Interval)
		}
		g.latest[key] = b
		g.mu.Unlock()
		defer g.finish(key, b, b.firstItem[:])
		serve(ctx, b.firstItem[:])
		return nil
	}

	if g.opts.Interval > 0 && calls >= contentionCalls {
		prev.pacedUntil = now.Add(contentionIntervals * g.opts.Interval)
	}
	if prev.started.IsZero() && g.fits(prev, item) {
		prev.items, prev.ctxs = append(prev.items, item), append(prev.ctxs, ctx)
		if prev.awaitedCalls > 0 && calls >= prev.awaitedCalls {
			prev.markFull()
		}
		g.mu.Unlock()
		return g.follow(ctx, key, prev, item)
	}

	b := &batch[T]{items: []T{item}, ctxs: []context.Context{ctx}, pacedUntil: prev.pacedUntil, done: make(chan struct{})}
	if g.delays() {
		b.full = make(chan struct{})
	}
	prev.markFull()
	if prev.done == nil && !prev.finished {
		prev.done = make(chan struct{})
	}
	g.latest[key] = b
	g.mu.Unlock()

	if g.awaitTurn(ctx, key, prev, b) && ctx.Err() == nil {
		g.run(key, b, serve)
		return nil
	}
	// This call leaves, but other calls may have joined the batch, and the next batch waits for it.
	g.withdraw(key, b, item)
	go func() {
		g.awaitTurn(context.WithoutCancel(ctx), key, prev, b)
		g.run(key, b, serve)
	}()
	return context.Cause(ctx)
}

// delays reports whether a batch may have to wait after its predecessor has finished.
func (g *group[K, T]) delays() bool { return g.opts.Interval > 0 || g.opts.Linger > 0 }

// countCalls adds delta to the number of calls in the key's queue, and returns the result. The caller holds g.mu.
func (g *group[K, T]) countCalls(key K, delta int) int {
	if !g.delays() {
		return 0
	}
	n := g.calls[key] + delta
	if n == 0 {
		delete(g.calls, key)
	} else {
		g.calls[key] = n
	}
	return n
}

// weight returns the number of calls that items stand for.
func (g *group[K, T]) weight(items ...T) (calls int) {
	if g.opts.Weight == nil {
		return len(items)
	}
	for _, item := range items {
		calls += g.opts.Weight(item)
	}
	return calls
}

func (g *group[K, T]) fits(b *batch[T], item T) bool {
	return len(b.items) == 0 || len(b.items) < g.opts.MaxBatch && (g.opts.Fits == nil || g.opts.Fits(b.items, item))
}

// nextStart returns the earliest time at which the batch after b may start. The caller holds g.mu.
func (g *group[K, T]) nextStart(key K, b *batch[T]) time.Time {
	if g.calls[key] < b.callsAtFinish {
		return b.pacedUntil
	}
	if g.opts.Interval > 0 && !b.exempt && b.started.Before(b.pacedUntil) {
		return b.started.Add(g.opts.Interval)
	}
	return time.Time{}
}

// follow waits for a batch that another call serves.
func (g *group[K, T]) follow(ctx context.Context, key K, b *batch[T], item T) error {
	defer Yield(ctx)
	select {
	case <-b.done:
	case <-ctx.Done():
		Yield(ctx)
		if g.withdraw(key, b, item) {
			return context.Cause(ctx)
		}
		<-b.done
	}
	return nil
}

// awaitTurn waits until b may start: prev has finished or taken too long, and the interval has passed or b is full. It
// returns false if ctx is done first.
func (g *group[K, T]) awaitTurn(ctx context.Context, key K, prev, b *batch[T]) bool {
	defer Yield(ctx)
	if prev.done != nil {
		var stalled <-chan time.Time
		if g.opts.MaxWait > 0 {
			timer := time.NewTimer(g.opts.MaxWait + g.opts.Interval)
			defer timer.Stop()
			stalled = timer.C
		}
		select {
		case <-prev.done:
		case <-stalled:
			return true
		case <-ctx.Done():
			return false
		}
	}
	if !g.delays() {
		return true
	}
	Yield(ctx)
	g.mu.Lock()
	wait := time.Until(g.nextStart(key, prev))
	b.awaitedCalls = prev.callsAtFinish
	b.paced = wait > 0
	g.mu.Unlock()
	if wait <= 0 {
		return true
	}
	timer := time.NewTimer(wait)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-b.full:
	case <-ctx.Done():
		return false
	}
	return true
}

// run closes b to further calls and serves it.
func (g *group[K, T]) run(key K, b *batch[T], serve func(context.Context, []T)) {
	g.mu.Lock()
	b.started = time.Now()
	items, ctxs := b.items, b.ctxs
	b.items, b.ctxs = nil, nil // a paced key keeps its last batch
	g.mu.Unlock()
	defer g.finish(key, b, items)
	switch len(items) {
	case 0: // every call has left
	case 1:
		serve(ctxs[0], items)
	default:
		serve(context.WithoutCancel(ctxs[0]), items)
	}
}

// finish wakes the calls that wait for b, and forgets the key once it is idle and no longer paced.
func (g *group[K, T]) finish(key K, b *batch[T], items []T) {
	g.mu.Lock()
	defer g.mu.Unlock()
	b.finished = true
	if g.opts.Linger > 0 && g.calls[key] >= lingerCalls {
		b.callsAtFinish = g.calls[key]
		b.pacedUntil = time.Now().Add(min(g.opts.Linger, lingerBatches*time.Since(b.started)))
	}
	g.countCalls(key, -g.weight(items...))
	b.exempt = g.opts.StartsInterval != nil && (len(items) == 0 || !g.opts.StartsInterval(items))
	if b.done != nil {
		close(b.done)
	}
	if g.latest[key] != b {
		return
	}
	if !g.delays() || !time.Now().Before(b.pacedUntil) {
		delete(g.latest, key)
		return
	}
	time.AfterFunc(time.Until(b.pacedUntil), func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		if g.latest[key] == b {
			delete(g.latest, key)
		}
	})
}

// withdraw removes item from b. It returns false if b has already started.
func (g *group[K, T]) withdraw(key K, b *batch[T], item T) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !b.started.IsZero() {
		return false
	}
	i := slices.Index(b.items, item)
	b.items, b.ctxs = slices.Delete(b.items, i, i+1), slices.Delete(b.ctxs, i, i+1)
	g.countCalls(key, -g.weight(item))
	return true
}

// State implements Group.
func (g *group[K, T]) State(key K) (busy, paced bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	b := g.latest[key]
	if b == nil {
		return false, false
	}
	paced = b.paced && b.started.IsZero() || b.finished && time.Now().Before(g.nextStart(key, b))
	return paced || !b.finished, paced
}

// Len implements Group.
func (g *group[K, T]) Len() int {
	g.mu.Lock()
	defer g.mu.Unlock()
	return len(g.latest)
}
