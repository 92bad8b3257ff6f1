package tasks_test

import (
	"context"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/tasks"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func TestStart_OutlivesItsContextUntilStopWaitsForIt(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		calls, returned := 0, false
		stop := tasks.Start(ctx, func(ctx context.Context) {
			tasks.Every(ctx, time.Second, func() { calls++ })
			time.Sleep(time.Minute)
			returned = true
		})
		cancel()
		time.Sleep(3500 * time.Millisecond)
		stop()
		if calls != 3 || !returned {
			t.Errorf("after stop: %d calls, returned %v; want 3 and true", calls, returned)
		}
		stop()
	})
}
