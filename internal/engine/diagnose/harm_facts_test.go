package diagnose

import (
	"cmp"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TestEachConditionOfASeverityIsNeeded starts from facts with one severity, and changes one of them.
func TestEachConditionOfASeverityIsNeeded(t *testing.T) {
	const now = queue.Millis(1 << 40)
	const warning, failure = wire.SeverityWarning, wire.SeverityError
	straggler := func(f *Facts) {
		f.Delayed, f.OldestAge = 10, time.Hour
		f.Trend = Flow{Window: 15 * time.Minute, Arrived: 100, Finished: 100}
	}
	abandoned := func(f *Facts) { f.Ready, f.OldestAge, f.LastClaim = 1, time.Hour, 0 }
	expired := func(f *Facts) {
		f.ExpiredUnread, f.LastExpiry, f.LastClaim = 1, now.Add(-time.Minute), now.Add(-2*time.Minute)
	}
	for name, tc := range map[string]struct {
		facts, change func(*Facts)
		before, after string
	}{
		"more stragglers":            {straggler, func(f *Facts) { f.Delayed++ }, warning, failure},
		"dead letters are finished":  {straggler, func(f *Facts) { f.DeadLettered.DuringTrend = 1 }, warning, failure},
		"a filter finishes the rest": {straggler, func(f *Facts) { f.Success.NoneSince = now.Add(-10 * time.Minute) }, warning, failure},
		"paused":                     {straggler, func(f *Facts) { f.TopicPaused = true }, warning, failure},
		"claims have stopped":        {straggler, func(f *Facts) { f.LastClaim = now.Add(-16 * time.Minute) }, warning, failure},
		"just in time":               {straggler, func(f *Facts) { f.OldestAge = 15 * time.Minute }, warning, ""},
		"dead letters wait":          {abandoned, func(f *Facts) { f.DeadLetters = true }, failure, ""},
		"the consumer is back":       {expired, func(f *Facts) { f.LastClaim = now }, failure, warning},
		"the expiry has ended":       {expired, func(f *Facts) { f.Now = now.Add(record.EpisodeGap) }, failure, warning},
	} {
		t.Run(name, func(t *testing.T) {
			d := diagnosis{Facts: &Facts{Now: now, Topic: &record.Topic{}, Subscription: &record.Subscription{}}}
			d.LastClaim = now
			severity := func() string { return cmp.Or(d.judge(), &harm{}).severity }
			tc.facts(d.Facts)
			before := severity()
			tc.change(d.Facts)
			if after := severity(); before != tc.before || after != tc.after {
				t.Errorf("got the severities %q and %q, want %q and %q", before, after, tc.before, tc.after)
			}
		})
	}
}
