package consume_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
)

// A round through the chains outlasts the visibility timeout, so the entries for the claims' expiry come up as due too. A chain that
// is new to the index would wait for all of them.
func TestIndexOfFailingChainsLevelsOff(t *testing.T) {
	const keys, rounds = 80, 10
	for name, configure := range map[string]func(*record.Subscription){
		"ordered":       orderByKey,
		"limit per key": func(s *record.Subscription) { s.MaxInFlightPerKey = 1 },
	} {
		t.Run(name, func(t *testing.T) {
			f := consumetest.New(t, consumetest.Options{Change: func(d *consume.Deps) { d.MaxCursorBytes = 10 }})
			m := f.CreateTopic("a", 1, func(_ *record.Topic, s *record.Subscription) {
				s.VisibilityTimeout = 40 * time.Second
				configure(s)
			})
			for i := range keys {
				f.AddRecords(m.Open[0], true, []batch.Record{{Key: fmt.Append(nil, i), Body: []byte("poison")}})
			}
			for range keys * rounds {
				got := f.Claim("a", 1)
				if len(got) != 1 {
					t.Fatalf("claimed %v, want one message", got)
				}
				f.Release("a", got, consume.ReleaseOptions{})
				f.Advance(time.Second)
			}
			entries := 0
			for _, err := range meta.Records[*record.LeafDue](t.Context(), f.Bare, record.LeavesDue(m.Subscriptions["sub"].ID, m.Open[0].ID)) {
				f.Must(err)
				entries++
			}
			if entries < keys/2 || entries > 3*keys {
				t.Errorf("the index has %d entries for %d keys, want up to three for each", entries, keys)
			}
		})
	}
}
