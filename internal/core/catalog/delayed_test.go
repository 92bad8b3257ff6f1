package catalog_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// Claims check for delayed messages in time, and the topic record is written at most once an hour.
func TestExpectDelayedWritesAtMostHourly(t *testing.T) {
	f := newFixture(t)
	f.create(t, "a", topics.Config{Delays: record.DelaysAllowed})
	f.create(t, "default", topics.Config{DefaultDelay: time.Second})
	puts := 0
	for minute := range 4 * 60 {
		for _, topic := range []string{"a", "default"} {
			m, err := f.Open(t.Context(), topic)
			if err != nil {
				t.Fatal(err)
			}
			due := f.Millis().Add(15 * time.Minute)
			before := f.Meter.Snapshot()
			f.Must(f.ExpectDelayed(t.Context(), m, due))
			puts += int(f.Meter.Snapshot().Sub(before).Ops("put topic"))
			if m, err = f.Open(t.Context(), topic); err != nil || !m.Topic.NeedsPromotion(due) || !m.Topic.NeedsPromotion(due.Add(catalog.DelayedSlack/2)) {
				t.Fatalf("minute %d: %s does not need promotion when the message is due (%v)", minute, topic, err)
			}
		}
		f.Advance(time.Minute)
	}
	if puts != 4 {
		t.Errorf("got %d puts in four hours, want 4", puts)
	}
}
