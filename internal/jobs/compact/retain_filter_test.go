package compact_test

import (
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TestRetainSelective: what a filter has skipped is consumed, and a flood that was passed over is not.
func TestRetainSelective(t *testing.T) {
	filter, _ := queue.ParseFilter([]string{"wanted"})
	for left, cfg := range map[int]topics.SubscriptionConfig{0: {Filter: filter}, 51: {Fair: true, MaxInFlightPerKey: 2}} {
		r := newRig(t)
		r.create("one", keeping(topics.Retention{Consumed: time.Hour}))
		if _, _, err := r.sys.Topics.CreateSubscription(t.Context(), "one", "sub", cfg, topics.Start{}); err != nil {
			t.Fatal(err)
		}
		r.send("one", slices.Repeat([]produce.Message{{Key: []byte("noisy"), Body: []byte("x")}}, 50)...)
		r.send("one", produce.Message{Body: []byte("x"), Headers: map[string]string{"wanted": "1"}})
		r.take("one", "sub", 1)
		r.hours(26)
		if got := len(r.read("one")); got != left {
			t.Errorf("%d messages are left, want %d", got, left)
		}
	}
}
