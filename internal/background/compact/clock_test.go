package compact_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// withClockAhead runs a compactor and its sweeps once while the clock is a year ahead.
func (f *fixture) withClockAhead() {
	const year = 365 * 24 * time.Hour
	f.Advance(year)
	f.run()
	f.sweep()
	f.Advance(-year)
}

func TestRetentionResumesAfterClockWasAhead(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("one", withRetention(topics.Retention{Age: time.Hour}))
	f.withClockAhead()
	f.fill("one", 40, 0)
	f.scheduleCleaner("one") // the work record that some rolls put
	f.runForHours(2)
	if st := f.Status("one"); st.Messages != 0 {
		t.Errorf("%d messages are left an hour after their retention age", st.Messages)
	}
}

func TestCleanerResumesAfterClockWasAhead(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("table", table(1))
	f.sendUpdates("table", 5, 10)
	f.withClockAhead()
	f.sendUpdates("table", 5, 40)
	f.Advance(2*queue.GracePeriod + queue.CompactAge + 2*queue.ClockSlack) // the sweep has advanced the head by two grace periods
	f.scheduleCleaner("table")                                             // the work record that some rolls put
	f.run()
	f.wantLastRound("table", 5, 40)
}

func TestSweepResumesAfterClockWasAhead(t *testing.T) {
	f := newFixture(t)
	f.withClockAhead()
	f.Must(f.Objects.Create(t.Context(), blob.PrefixBatches, []byte("orphan")))
	f.Advance(3 * time.Hour)
	if n := f.sweep(); n != 1 {
		t.Errorf("the sweep deleted %d objects, want the orphan", n)
	}
}
