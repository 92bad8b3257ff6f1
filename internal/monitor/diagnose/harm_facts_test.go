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
		f.Delayed, f.OldestAge, f.LastAppend = 10, time.Hour, now
		f.Trend = Flow{Window: 15 * time.Minute, Arrived: 100, Finished: 100}
	}
	afterBatch := func(f *Facts) {
		f.Delayed, f.FinishedAfterOldest, f.OldestAge = 9, 1000, time.Hour
		f.LastAppend, f.LastClaim, f.Success.NoneSince = now.Add(-time.Hour), now.Add(-time.Hour), now.Add(-time.Hour)
	}
	draining := func(f *Facts) {
		f.Ready, f.OldestAge = 1000, time.Hour
		f.Trend = Flow{Window: 15 * time.Minute, Finished: 100, MoreFailing: 10}
	}
	abandoned := func(f *Facts) { f.Ready, f.OldestAge, f.LastClaim = 1, time.Hour, 0 }
	expired := func(f *Facts) {
		f.ExpiredUnread, f.LastExpiry, f.LastClaim = 1, now.Add(-time.Minute), now.Add(-2*time.Minute)
	}
	for name, tc := range map[string]struct {
		facts, change func(*Facts)
		before, after string
	}{
		"more stragglers":               {straggler, func(f *Facts) { f.Delayed++ }, warning, failure},
		"dead letters are finished":     {straggler, func(f *Facts) { f.DeadLettered.DuringTrend = 1 }, warning, failure},
		"a filter finishes the rest":    {straggler, func(f *Facts) { f.Success.NoneSince = now.Add(-10 * time.Minute) }, warning, failure},
		"paused":                        {straggler, func(f *Facts) { f.TopicPaused = true }, warning, failure},
		"claims have stopped":           {straggler, func(f *Facts) { f.LastClaim = now.Add(-16 * time.Minute) }, warning, failure},
		"just in time":                  {straggler, func(f *Facts) { f.OldestAge = 15 * time.Minute }, warning, ""},
		"many are left of a batch":      {afterBatch, func(f *Facts) { f.Delayed++ }, warning, failure},
		"a retry is not claimed":        {afterBatch, func(f *Facts) { f.Delayed, f.Ready, f.ClaimableSince = 8, 1, now.Add(-IdleAfter) }, warning, failure},
		"new messages fail too":         {afterBatch, func(f *Facts) { f.LastAppend = now }, warning, failure},
		"the rest are dead letters":     {afterBatch, func(f *Facts) { f.DeadLettered.Messages = 1000 }, warning, failure},
		"the rest may be filtered":      {afterBatch, func(f *Facts) { f.Subscription.Filter, _ = queue.ParseFilter([]string{"key=a"}) }, warning, failure},
		"paused after a batch":          {afterBatch, func(f *Facts) { f.TopicPaused = true }, warning, failure},
		"failing messages pile up":      {draining, func(f *Facts) { f.Trend.MoreFailing++ }, warning, failure},
		"a handler hangs after a batch": {afterBatch, func(f *Facts) { f.LongestInFlight = time.Hour }, warning, failure},
		"dead letters wait":             {abandoned, func(f *Facts) { f.DeadLetters = true }, failure, ""},
		"the consumer is back":          {expired, func(f *Facts) { f.LastClaim = now }, failure, warning},
		"the expiry has ended":          {expired, func(f *Facts) { f.Now = now.Add(record.EpisodeGap) }, failure, warning},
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
