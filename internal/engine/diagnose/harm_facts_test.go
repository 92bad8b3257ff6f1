package diagnose

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/backlog"
	"github.com/spillway-mq/spillway/internal/engine/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TestEachConditionOfAHarmIsNeeded starts from facts that are harmful, and changes one of them.
func TestEachConditionOfAHarmIsNeeded(t *testing.T) {
	const now = queue.Millis(1 << 40)
	failing := func(f *Facts) {
		f.Failing, f.MostFailures = minFailing, hopelessFailures
		f.OldestAge, f.Success.NoneSince = 5*time.Minute, now.Add(-time.Minute)
	}
	failingTrigger := func(f *Facts) {
		f.Trigger, f.OldestAge = &trigger.Trigger{}, 5*time.Minute
		f.Trigger.Health.Failures = persistentFailures
	}
	growing := func(f *Facts) {
		f.Ready, f.ClaimableSince = 400, now.Add(-5*time.Minute)
		f.Flow = Flow{Window: time.Minute, Arrived: 50, Finished: 10}
		f.Trend = Flow{Window: 10 * time.Minute, Arrived: 500, Finished: 100}
	}
	abandoned := func(f *Facts) { f.Ready, f.ClaimableSince, f.LastClaim = 1, now.Add(-time.Hour), 0 }
	poison := func(f *Facts) {
		m := &backlog.PendingMessage{Attempts: persistentFailures}
		f.Inspection.Oldest, f.Inspection.Failing, f.OldestAge = m, m, time.Hour
	}
	for name, tc := range map[string]struct{ harmful, change func(*Facts) }{
		"few failures":          {failing, func(f *Facts) { f.MostFailures-- }},
		"few failing messages":  {failing, func(f *Facts) { f.Failing-- }},
		"young failures":        {failing, func(f *Facts) { f.OldestAge = failingFor - time.Second }},
		"paused after failures": {failing, func(f *Facts) { f.TopicPaused = true }},
		"a call has succeeded":  {failingTrigger, func(f *Facts) { f.Trigger.Health.LastSuccess = now.Add(-time.Second) }},
		"the growth has ended":  {growing, func(f *Facts) { f.Flow.Arrived = f.Flow.Finished }},
		"the backlog is short":  {growing, func(f *Facts) { f.Ready = 150 }},
		"dead letters wait":     {abandoned, func(f *Facts) { f.DeadLetters = true }},
		"postponed only twice":  {poison, func(f *Facts) { f.Inspection.Oldest.Attempts-- }},
	} {
		t.Run(name, func(t *testing.T) {
			d := diagnosis{Facts: &Facts{Now: now, Topic: &record.Topic{}, Subscription: &record.Subscription{}}}
			d.LastClaim = now
			tc.harmful(d.Facts)
			if d.judge() == nil {
				t.Fatal("got no harm before the change")
			}
			tc.change(d.Facts)
			if h := d.judge(); h != nil {
				t.Errorf("got the harm %q after the change, want none", h.text)
			}
		})
	}
}
