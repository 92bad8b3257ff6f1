package faketime_test

import (
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// With the race detector and plain synctest.Test, this test crashes the process.
func TestTimersFireInSeveralGoroutines(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(4))
	finishOtherBubble := faketime.SerializeTimers()
	faketime.Test(t, func(*testing.T) {
		finishOtherBubble()
		var wg sync.WaitGroup
		for range 4 {
			wg.Go(func() {
				for range 50_000 {
					<-time.After(0)
				}
			})
		}
		wg.Wait()
	})
	if got := runtime.GOMAXPROCS(0); got != 4 {
		t.Errorf("GOMAXPROCS is %d after the last bubble, want 4", got)
	}
}
