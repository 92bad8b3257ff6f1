package diagnose_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

func TestCursorAheadIsReportedBeforeAndAfterItsRepair(t *testing.T) {
	dismiss := func(f *fixture) {
		f.Must(f.Diagnose.Dismiss(f.T.Context(), f.topic, "worker", wire.ProblemCursorAhead))
	}
	for name, end := range map[string]func(*fixture){"dismissed": dismiss, "after a day": func(f *fixture) { f.Advance(day) }} {
		t.Run(name, func(t *testing.T) {
			setup{}.run(t, func(f *fixture) {
				f.send("old")
				f.Advance(time.Hour)
				m, claimed := f.Topic(f.topic), f.Millis()
				sub, seg := m.Subscriptions["worker"].ID, m.Open[0].ID
				cur := &record.Cursor{Subscription: sub, Segment: seg, Committed: 10, Next: 10, LastClaim: claimed}
				f.Must(f.Records.Apply(f.T.Context(), record.ClaimUpdate{Subscription: sub, Segment: seg, Create: cur}))
				f.send("a", "b")
				if dismissed, err := f.Diagnose.Dismiss(f.T.Context(), f.topic, "worker", wire.ProblemCursorAhead); dismissed || err != nil {
					t.Errorf("a dismissal before the repair returned %v, %v", dismissed, err)
				}
				f.wantCause("error cursor_ahead 7", fmt.Sprintf("would skip %s-3 to %[1]s-9", seg))

				f.Ack(f.topic, "worker", f.claim(10)...)
				f.wantCause("warning cursor_ahead 2", fmt.Sprintf("replays %s-1 to %[1]s-2", seg))
				f.wantCommand("cursor_ahead", "spillway subscription seek orders worker --to "+claimed.Add(-5*time.Minute).String())
				end(f)
				f.want()
			})
		})
	}
}
