package schedule_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TestRepeatedPutKeepsOccurrences puts a schedule as each start or reload of a server does: before an occurrence, while it is
// overdue, and after it.
func TestRepeatedPutKeepsOccurrences(t *testing.T) {
	r, when := newRig(t), record.Timing{Interval: time.Hour}
	r.put("s", when, "a")
	for range 4 {
		r.now = r.now.Add(31 * time.Minute)
		r.put("s", when, "a")
		r.runAfter(0)
		r.put("s", when, "a")
		r.runAfter(0)
	}
	r.has("t", "01:00", "02:00")
}

func TestRepeatedPutSucceedsOnSealedTopic(t *testing.T) {
	r, when := newRig(t), record.Timing{Cron: "0  * * * *"}
	r.put("s", when, "a")
	r.ok(r.Delay.Seal(t.Context(), "t", false))
	r.put("s", when, "a")
	if _, _, err := r.Schedules.Put(t.Context(), "t", "s", when, record.ScheduledMessage{Body: []byte("b")}); !queue.Is(err, queue.KindSealed) {
		t.Errorf("another message: %v, want Sealed", err)
	}
}
