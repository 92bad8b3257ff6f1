package compact_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TestURLsOutliveCompactions: a process that goes by its caches gives out URLs before, during and after a compaction. What each
// leads to is there until the URL expires.
func TestURLsOutliveCompactions(t *testing.T) {
	r := newRig(t)
	r.create("one", topics.Config{})
	r.fill("one", 200, 0)
	reader, compactor := r.system(r.meta, r.blob, r.clock), r.compactor(r.meta, r.blob)
	r.note("one")
	valid := make(map[string]queue.Millis) // until when, by object
	replaced := make(map[string]bool)
	for step := range 50 {
		sub := fmt.Sprintf("sub%d", step)
		if _, _, err := reader.Topics.CreateSubscription(t.Context(), "one", sub, topics.SubscriptionConfig{}, topics.Start{}); err != nil {
			t.Fatal(err)
		}
		got, err := reader.Consume.Claim(t.Context(), consume.ClaimRequest{Topic: "one", Subscription: sub, MaxMessages: 1000, ByReference: true})
		if err != nil || len(got.Deliveries) == 0 {
			t.Fatalf("claimed %d, %v", len(got.Deliveries), err)
		}
		for i := range got.Deliveries {
			if d := &got.Deliveries[i]; d.Presigned != nil {
				valid[strings.TrimPrefix(d.Presigned.URL, "/")] = d.PresignedExpires
			}
		}
		r.pass(3 * time.Minute)
		if _, err := compactor.Run(t.Context()); err != nil {
			t.Fatal(err)
		}
		there := r.objects()
		for object, until := range valid {
			if slices.Contains(there, object) {
				continue
			}
			if replaced[object] = true; until > queue.MillisOf(r.clock()) {
				t.Fatalf("step %d: %s is gone %v before its URL expires", step, object, until.Sub(queue.MillisOf(r.clock())))
			}
		}
	}
	if len(replaced) == 0 {
		t.Error("no object was replaced")
	}
}
