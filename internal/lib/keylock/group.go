package keylock

import (
	"context"
	"sync"
)

// Group serves callers that wait for the same key together: who gets the key serves all that have come by then. A caller
// that is alone is served at once. Make it with NewGroup. Safe for concurrent use.
type Group[K comparable, T any] struct {
	locks *Mutex[K]
	most  int

	mu      sync.Mutex // guards waiting, and taken in its members
	waiting map[K][]*member[T]
}

type member[T any] struct {
	item  T
	taken bool
	done  chan struct{} // closed when item was served
}

// NewGroup makes a Group that serves at most so many callers at a time, the first that came first.
func NewGroup[K comparable, T any](most int) *Group[K, T] {
	return &Group[K, T]{locks: New[K](), most: most, waiting: make(map[K][]*member[T])}
}

// Do returns when serve was called with item, by this call or by another one of the key, which may be called with
// items of this one. serve's ctx is that of its own call, but does not end with it if there are several items.
//
// The error is the cause of ctx's end, if that came first; then item is not served. A call that is being served waits for
// the end of it whatever its ctx.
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

// lead serves those who wait for a key that the caller holds, and lets go of it.
func (g *Group[K, T]) lead(ctx context.Context, key K, l *lock, serve func(context.Context, []T)) {
	members := g.take(key)
	defer func() {
		for _, m := range members {
			close(m.done)
		}
		<-l.held
	}()
	if len(members) == 0 {
		return // its item was served just now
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
	n := min(len(all), g.most)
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

// withdraw takes back a member that nobody serves yet.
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
