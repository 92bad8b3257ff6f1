package jobs_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/jobs"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TestSchedules: each occurrence comes at its time, though another process than the leader put the schedule, and the leader stops.
func TestSchedules(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fleet := newFleet(t, 2)
		defer end(fleet)
		const interval = 7500 * time.Millisecond
		p := fleet[1]
		p.topic(t, "t", topics.Config{})
		if _, _, err := p.Schedules.Put(t.Context(), "t", "s", record.Timing{Interval: interval}, record.ScheduledMessage{}); err != nil {
			t.Fatal(err)
		}
		punctual := func() {
			t.Helper()
			for range 24 {
				time.Sleep(interval)
				synctest.Wait()
				if s, err := p.Schedules.Get(t.Context(), "t", "s"); err != nil || s.Last != queue.MillisOf(time.Now()) {
					t.Fatalf("at %v: %+v, %v", time.Now(), s, err)
				}
			}
		}
		punctual()
		before := p.meter.Snapshot()
		time.Sleep(jobs.LeaseTTL)
		if spent := p.meter.Snapshot().Sub(before); spent.Calls() > 2 {
			t.Errorf("a process that does not lead goes on:\n%v", spent)
		}
		end(fleet[:1])
		time.Sleep(2 * jobs.LeaseTTL)
		punctual()
	})
}
