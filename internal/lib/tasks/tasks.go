// Package tasks runs background tasks that a caller starts and need not wait for.
//
// Invariants: a task begins at once, in a goroutine of its own; Wait waits for all that had begun.
//
// Non-goals: a queue, a bound on how much runs at once, work that must happen: a task may be cut off with the
// process.
package tasks

import (
	"context"
	"sync"
)

// Group is a set of tasks. The zero value is ready. Safe for concurrent use; unlike with a sync.WaitGroup, Go
// may be called while others wait.
type Group struct {
	mu      sync.Mutex // guards the rest
	running int
	idle    chan struct{} // closed once nothing runs; nil if nobody waits
}

// Go runs f.
func (g *Group) Go(f func()) {
	g.mu.Lock()
	g.running++
	g.mu.Unlock()
	go func() {
		defer g.end()
		f()
	}()
}

func (g *Group) end() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.running--; g.running == 0 && g.idle != nil {
		close(g.idle)
		g.idle = nil
	}
}

// Wait returns once nothing runs, or with ctx's error.
func (g *Group) Wait(ctx context.Context) error {
	g.mu.Lock()
	if g.running == 0 {
		g.mu.Unlock()
		return nil
	}
	if g.idle == nil {
		g.idle = make(chan struct{})
	}
	idle := g.idle
	g.mu.Unlock()
	select {
	case <-idle:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
