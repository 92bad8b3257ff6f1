package host_test

import (
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/functions/internal/host"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// overlapCounter counts the writes that begin while another is in progress.
type overlapCounter struct{ active, writes, overlaps atomic.Int32 }

func (c *overlapCounter) Write(p []byte) (int, error) {
	c.writes.Add(1)
	if c.active.Add(1) > 1 {
		c.overlaps.Add(1)
	}
	runtime.Gosched()
	c.active.Add(-1)
	return len(p), nil
}

func TestLogsAndMetricsAreWrittenOneAtATime(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		const lines = 200
		var out overlapCounter
		deps := system.Deps{Meta: memmeta.New(t), Blob: memblob.New(t, time.Now, memblob.Options{})}
		h := host.New(host.Config{Function: "produce"}, deps, &out).API()
		var logging sync.WaitGroup
		for range lines {
			logging.Go(func() { h.Logger.Info("a background task has ended") })
			call(t, h, event("GET", "/v1/topics", "", nil))
		}
		logging.Wait()
		if writes, overlaps := out.writes.Load(), out.overlaps.Load(); writes != 2*lines || overlaps != 0 {
			t.Errorf("%d of %d writes overlapped, want 0 of %d", overlaps, writes, 2*lines)
		}
	})
}
