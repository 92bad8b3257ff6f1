// Package detached runs work that may take longer than the request that needs it. The request waits for a limited time, and
// its retry finds the same work, still running or finished.
//
// Pitfall: the work exists only in this process's memory, and nothing waits for it at shutdown. It must be safe to abandon and
// to repeat.
package detached

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/stall"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// MaxRunning bounds the work that a Group runs at once.
	MaxRunning = 4
	// StallTimeout ends work that reports no progress to package stall for so long.
	StallTimeout = time.Minute
	// ResultTTL is how long a result waits for a caller.
	ResultTTL = time.Hour
)

// ErrPending is wrapped by the error of a caller that should come back for the result.
var ErrPending = errors.New("it is still in progress")

// Group runs at most one task for each key. The zero value is ready, and it is safe for concurrent use.
type Group[V any] struct {
	mu      sync.Mutex // guards tasks, running and each task's ended
	tasks   map[string]*task[V]
	running int
}

type task[V any] struct {
	done  chan struct{} // closed once value and err are set
	value V
	err   error
	ended time.Time
}

// Do starts work unless the key has a task, and returns the task's result. After that, the key is free again.
//
// If ctx ends first, or too many tasks are running, it returns an Unavailable error for op that wraps ErrPending.
func (g *Group[V]) Do(ctx context.Context, op, key string, work func(context.Context) (V, error)) (none V, _ error) {
	if t := g.start(ctx, key, work); t != nil {
		select {
		case <-t.done:
			g.forget(key, t)
			return t.value, t.err
		case <-ctx.Done():
		}
	}
	return none, &queue.Error{Op: op, Kind: queue.KindUnavailable, Err: ErrPending}
}

// start returns the key's task, or nil if there is no capacity for a new one.
func (g *Group[V]) start(ctx context.Context, key string, work func(context.Context) (V, error)) *task[V] {
	g.mu.Lock()
	defer g.mu.Unlock()
	for other, t := range g.tasks {
		if !t.ended.IsZero() && time.Since(t.ended) > ResultTTL {
			delete(g.tasks, other)
		}
	}
	if t := g.tasks[key]; t != nil || g.running == MaxRunning {
		return t
	}
	if g.tasks == nil {
		g.tasks = make(map[string]*task[V])
	}
	t := &task[V]{done: make(chan struct{})}
	g.tasks[key] = t
	g.running++
	go g.run(context.WithoutCancel(ctx), t, work)
	return t
}

func (g *Group[V]) run(ctx context.Context, t *task[V], work func(context.Context) (V, error)) {
	ctx, end := stall.Watch(ctx, StallTimeout)
	t.value, t.err = work(ctx)
	end(&t.err)

	g.mu.Lock()
	defer g.mu.Unlock()
	t.ended = time.Now()
	g.running--
	close(t.done)
}

func (g *Group[V]) forget(key string, t *task[V]) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.tasks[key] == t {
		delete(g.tasks, key)
	}
}
