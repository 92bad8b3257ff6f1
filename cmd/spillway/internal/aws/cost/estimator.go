package cost

import (
	"context"
	"sync"
)

// Estimator prices workloads. It remembers its runs, so that pricing one load on several stacks simulates it only once.
// The zero value is ready to use, and it is safe for concurrent use.
type Estimator struct {
	runs     memo[Workload, *Usage]
	triggers memo[Workload, Triggered]
	idle     memo[Stack, Idle]
}

// usage returns the result of Run, which the caller must not modify.
func (e *Estimator) usage(ctx context.Context, w Workload) (*Usage, error) {
	w.Stack, w.RecoveryDays, w.Workers, w.Replays = Stack{}, 0, 0, min(w.Replays, 1) // these only change prices
	w.Processes, w.Forwards = 0, min(w.Forwards, 1)
	return e.runs.get(w, func() (*Usage, error) { return Run(ctx, w) })
}

// idleOf returns the result of IdleOf.
func (e *Estimator) idleOf(ctx context.Context, s Stack) (Idle, error) {
	s.PollPause = 0 // it affects only workers
	return e.idle.get(s, func() (Idle, error) { return IdleOf(ctx, s) })
}

// memo computes the result for each key once.
type memo[K comparable, V any] struct{ results sync.Map }

func (m *memo[K, V]) get(key K, compute func() (V, error)) (V, error) {
	stored, _ := m.results.LoadOrStore(key, sync.OnceValues(compute))
	result, _ := stored.(func() (V, error))
	return result()
}
