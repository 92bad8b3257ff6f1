package detached_test

import (
	"context"
	"errors"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/detached"
	"github.com/spillway-mq/spillway/internal/lib/stall"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// fixture runs work that returns how many tasks had started when it began.
type fixture struct {
	detached.Group[int32]
	started atomic.Int32
}

// do waits a second for work that takes d without reporting progress.
func (f *fixture) do(t *testing.T, key string, d time.Duration) (int32, error) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	return f.Do(ctx, "work", key, func(ctx context.Context) (int32, error) {
		n := f.started.Add(1)
		select {
		case <-time.After(d):
			return n, nil
		case <-ctx.Done():
			return 0, ctx.Err()
		}
	})
}

func TestRetryTakesTheResultOnce(t *testing.T) {
	for name, c := range map[string]struct {
		work, pause time.Duration
		want        int32
		err         error
	}{
		"finished":  {10 * time.Second, time.Minute, 1, nil},
		"stalled":   {time.Hour, 2 * detached.StallTimeout, 0, stall.ErrTimeout},
		"forgotten": {10 * time.Second, 2 * detached.ResultTTL, 2, nil},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				var f fixture
				for range 2 {
					if _, err := f.do(t, "a", c.work); !errors.Is(err, detached.ErrPending) {
						t.Errorf("got %v, want ErrPending", err)
					}
				}
				time.Sleep(c.pause)
				if got, err := f.do(t, "a", 0); got != c.want || !errors.Is(err, c.err) {
					t.Errorf("got %d and %v, want %d and %v", got, err, c.want, c.err)
				}
				if got, err := f.do(t, "a", 0); got <= max(c.want, 1) || err != nil {
					t.Errorf("afterwards: got %d and %v, want the result of new work", got, err)
				}
			})
		})
	}
}

func TestRunningWorkIsBounded(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		var f fixture
		for i := range detached.MaxRunning + 1 {
			if _, err := f.do(t, strconv.Itoa(i), 30*time.Second); !errors.Is(err, detached.ErrPending) {
				t.Errorf("got %v, want ErrPending", err)
			}
		}
		time.Sleep(time.Minute)
		if got, err := f.do(t, "later", 0); got != detached.MaxRunning+1 || err != nil {
			t.Errorf("got task %d and %v, want task %d", got, err, detached.MaxRunning+1)
		}
	})
}
