package trigger

import (
	"sync"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// taskRunner runs slow work in goroutines, and hands the results back to one loop, so that the loop's state needs no lock.
// Only that loop may call its methods.
type taskRunner struct {
	clock queue.Clock
	// pending counts the spawned goroutines. Each signals resultReady after it has appended to results.
	pending     int
	resultReady chan struct{}

	mu      sync.Mutex // guards results
	results []func()
}

func newTaskRunner(clock queue.Clock) *taskRunner {
	return &taskRunner{clock: clock, resultReady: make(chan struct{}, 1)}
}

// spawn runs work in a new goroutine. The loop later runs the function that work returns.
func (r *taskRunner) spawn(work func() func()) {
	r.pending++
	go func() {
		r.clock() // the simulator orders goroutines where they read the clock
		result := work()
		r.clock()
		r.mu.Lock()
		defer r.mu.Unlock()
		r.results = append(r.results, result)
		notify(r.resultReady)
	}()
}

// runResults runs the functions that spawned goroutines have returned, and returns the time at which it started.
func (r *taskRunner) runResults() queue.Millis {
	now := r.clock.Millis()
	r.mu.Lock()
	results := r.results
	r.results = nil
	signaled(r.resultReady)
	r.mu.Unlock()
	for _, result := range results {
		r.pending--
		result()
	}
	return now
}
