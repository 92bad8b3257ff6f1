package tasks

import (
	"context"
	"sync"
	"time"
)

// Start calls run in a new goroutine, with a context that has the values of ctx but ends only when stop is called. stop waits for
// run to return, and may be called more than once.
func Start(ctx context.Context, run func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var running sync.WaitGroup
	running.Go(func() { run(ctx) })
	return func() {
		cancel()
		running.Wait()
	}
}

// Every calls f once in each interval until ctx ends, first after one interval. It skips the ticks that a slow call misses.
func Every(ctx context.Context, interval time.Duration, f func()) {
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
			f()
		case <-ctx.Done():
			return
		}
	}
}

// Signal wakes the loop that receives from c, without blocking. With a buffer of one, signals coalesce until the loop receives.
func Signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default: // a signal is already pending
	}
}
