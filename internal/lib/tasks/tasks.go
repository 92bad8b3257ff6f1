// Package tasks runs background work: best-effort tasks that the caller need not wait for (Group), and loops that run until
// they are stopped (Start and Every).
//
// Each task starts immediately in its own goroutine; there is no queue and no concurrency limit. Wait waits for all
// started tasks. The process may exit before a task finishes, so do not use a task for work that must happen.
package tasks

import (
	"context"
	"sync"
)

// Group is a set of running tasks. The zero value is ready to use, and a Group is safe for concurrent use. Unlike with
// sync.WaitGroup, Go may be called at any time during Wait.
type Group struct {
	mu      sync.Mutex // guards the fields below
	running int
	idle    chan struct{} // closed when running drops to 0; nil until Wait needs it
}

// Go runs f in a new goroutine.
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
	g.running--
	if g.running == 0 && g.idle != nil {
		close(g.idle)
		g.idle = nil
	}
}

// Wait blocks until no task is running. It returns ctx.Err() if ctx is done first.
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
