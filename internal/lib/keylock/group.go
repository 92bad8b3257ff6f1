package keylock

import (
	"context"
	"sync"
)

// Group coalesces concurrent calls for the same key: the caller that acquires the key's lock serves the waiting callers
// as one batch. A lone caller is served immediately. Create a Group with NewGroup. It is safe for concurrent use.
type Group[K comparable, T any] struct {
	locks    *Mutex[K]
	maxBatch int

	mu      sync.Mutex // guards waiting and each member's taken field
	waiting map[K][]*member[T]
}

type member[T any] struct {
	item  T
	taken bool
	done  chan struct{} // closed once item has been served
}

// NewGroup returns a Group that serves callers in arrival order, at most maxBatch at a time.
func NewGroup[K comparable, T any](maxBatch int) *Group[K, T] {
	return &Group[K, T]{locks: New[K](), maxBatch: maxBatch, waiting: make(map[K][]*member[T])}
}

// Do returns after a batch that contains item has been served, by the serve function of this call or of another call
// for the same key. serve receives the context of the call that supplied it, without cancellation if the batch has
// several items.
//
// If ctx is done before item joins a batch, Do returns the context's cause and item is not served. Once item is in a
// batch, Do waits for that batch regardless of ctx.
func (g *Group[K, T]) Do(ctx context.Context, key K, item T, serve func(ctx context.Context, items []T)) error {
	m := &member[T]{item: item, done: make(chan struct{})}
	g.mu.Lock()
	g.waiting[key] = append(g.waiting[key], m)
	g.mu.Unlock()
	l := g.locks.join(key)
	defer g.locks.leave(key, l)
	for {
		select {
		case l.held <- struct{}{}:
			g.lead(ctx, key, l, serve)
		case <-m.done:
			return nil
		case <-ctx.Done():
			if g.withdraw(key, m) {
				return context.Cause(ctx)
			}
			<-m.done
			return nil
		}
	}
}

// lead serves the next batch for key and then releases the key's lock, which the caller must hold.
func (g *Group[K, T]) lead(ctx context.Context, key K, l *lock, serve func(context.Context, []T)) {
	members := g.take(key)
	defer func() {
		for _, m := range members {
			close(m.done)
		}
		<-l.held
	}()
	if len(members) == 0 {
		return // another call has just served this caller's item
	}
	items := make([]T, len(members))
	for i, m := range members {
		items[i] = m.item
	}
	if len(items) > 1 {
		ctx = context.WithoutCancel(ctx)
	}
	serve(ctx, items)
}

func (g *Group[K, T]) take(key K) []*member[T] {
	g.mu.Lock()
	defer g.mu.Unlock()
	all := g.waiting[key]
	n := min(len(all), g.maxBatch)
	for _, m := range all[:n] {
		m.taken = true
	}
	if n == len(all) {
		delete(g.waiting, key)
	} else {
		g.waiting[key] = all[n:]
	}
	return all[:n]
}

// withdraw removes m from the queue. It returns false if m is already in a batch.
func (g *Group[K, T]) withdraw(key K, m *member[T]) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if m.taken {
		return false
	}
	rest := make([]*member[T], 0, len(g.waiting[key]))
	for _, other := range g.waiting[key] {
		if other != m {
			rest = append(rest, other)
		}
	}
	if len(rest) == 0 {
		delete(g.waiting, key)
	} else {
		g.waiting[key] = rest
	}
	return true
}
