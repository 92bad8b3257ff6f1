package trigger_test

import (
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

func TestTriggerRepairsCursorBeyondHead(t *testing.T) {
	for name, eventCopies := range map[string]int{"woken by a commit": 1, "woken by the tick": 0} {
		t.Run(name, func(t *testing.T) {
			simulate(t, setup{}, func(f *fixture) {
				m := f.Topic("t")
				f.PutRecord(&record.Cursor{Subscription: m.Subscriptions["s"].ID, Segment: m.Open[0].ID, Committed: 10, Next: 10})
				f.setEventCopies(eventCopies)
				f.send(3)
				if eventCopies == 0 {
					f.want("handled without an event", f.after(sec).handled, 0)
					f.setEventCopies(1)
					f.runMinutes(2)
				}
				f.wantIdle(10*sec, 3)
			})
		})
	}
}
