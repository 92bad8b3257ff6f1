// Package parallel runs the store calls of one request concurrently.
//
// Invariant: For returns only after every call has returned.
//
// Pitfall: a failed call does not stop the others, and Limit applies to each For separately, so nested loops multiply
// it.
package parallel

import (
	"cmp"
	"sync"
	"sync/atomic"
)

// For calls f for 0 to n-1, at most Limit calls at a time. Unlike an errgroup it works on the calling
// goroutine and lets each worker start the next, so calls that never block need hardly any goroutines.
func For(n int, f func(int)) { ForAtMost(Limit, n, f) }

// ForAtMost is For with another limit.
func ForAtMost(limit, n int, f func(int)) {
	if n == 1 {
		f(0)
		return
	}
	var wg sync.WaitGroup
	var started atomic.Int64
	var work func(spareWorkers int)
	work = func(spareWorkers int) {
		i := int(started.Add(1)) - 1
		if spareWorkers > 0 && i+1 < n {
			wg.Go(func() { work(spareWorkers - 1) })
		}
		for ; i < n; i = int(started.Add(1)) - 1 {
			f(i)
		}
	}
	work(limit - 1)
	wg.Wait()
}

// Try is For with calls that can fail. It returns the error of the failed call with the lowest index.
func Try(n int, f func(int) error) error { return TryAtMost(Limit, n, f) }

// TryAtMost is Try with another limit.
func TryAtMost(limit, n int, f func(int) error) error {
	errs := make([]error, n)
	ForAtMost(limit, n, func(i int) { errs[i] = f(i) })
	return cmp.Or(errs...)
}

// Map is like Try, and returns the result for each input, even if some calls have failed.
func Map[In, Out any](inputs []In, f func(In) (Out, error)) ([]Out, error) {
	results := make([]Out, len(inputs))
	err := Try(len(inputs), func(i int) (err error) {
		results[i], err = f(inputs[i])
		return err
	})
	return results, err
}

// Limit limits the concurrent store calls of one request.
const Limit = 8
