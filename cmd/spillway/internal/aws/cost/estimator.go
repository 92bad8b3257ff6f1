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
	forwards memo[Workload, *forwardUsage]
	jobs     memo[Workload, *jobUsage]
	leaders  memo[activeTopic, topicCost]
	idle     memo[Stack, Idle]
}

// usage returns the result of Run, which the caller must not modify.
func (e *Estimator) usage(ctx context.Context, w Workload) (*Usage, error) {
	w = w.withoutPrices()
	w.Forwards, w.Envelopes = min(w.Forwards, 1), false
	return e.runs.get(w, func() (*Usage, error) { return Run(ctx, w) })
}

// consumedUsage returns the usage of a run in which the workers' polling sets the size of the claims, and their waiting.
// gaps is as for waitingOf.
func (e *Estimator) consumedUsage(ctx context.Context, w Workload, prices Waits, gaps []float64) (*Usage, Waiting, error) {
	waiting, batchesPerClaim, err := waitingOf(ctx, w, prices, gaps)
	if err != nil {
		return nil, Waiting{}, err
	}
	u, err := e.usage(ctx, w.withAdaptiveClaims(batchesPerClaim))
	return u, waiting, err
}

// withoutPrices returns the workload without the settings that change only the prices of a run.
func (w *Workload) withoutPrices() Workload {
	run := *w
	run.Stack, run.RecoveryDays, run.Workers, run.Processes, run.Topics = Stack{}, 0, 0, 0, 0
	run.Replays, run.HandlerTime = min(w.Replays, 1), 0
	run.Async, run.RunningJobs, run.Extensions, run.LimitPerKey = false, 0, 0, 0
	run.JobQueue, run.Progress, run.ResultWait = false, 0, 0
	return run
}

// idleOf returns the result of IdleOf.
func (e *Estimator) idleOf(ctx context.Context, s Stack) (Idle, error) {
	s.PollPause, s.PollPauseAfter = 0, 0 // they affect only workers
	return e.idle.get(s, func() (Idle, error) { return IdleOf(ctx, s) })
}

// memo computes the result for each key once.
type memo[K comparable, V any] struct{ results sync.Map }

func (m *memo[K, V]) get(key K, compute func() (V, error)) (V, error) {
	stored, _ := m.results.LoadOrStore(key, sync.OnceValues(compute))
	result, _ := stored.(func() (V, error))
	return result()
}
