package consume_test

import (
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
)

// A trigger on Lambda makes many claims at once, and reads of empty segments would use up its CPU.
func TestOnlyOneClaimRechecksAnEmptySegment(t *testing.T) {
	consumetest.InBubble(t, func(t *testing.T, f *consumetest.Fixture) {
		// Each claim starts at a random segment, so that among this many, several start at the empty one.
		const claims = 40
		deps := f.DepsOn(slowReads{f.Meta}, f.Blob)
		deps.TuneForDynamoDB = true
		f.Service = consume.New(deps)
		m := f.CreateTopic("a", 2, func(_ *record.Topic, s *record.Subscription) {
			s.Trigger = &record.Trigger{ID: "trigger"}
			s.VisibilityTimeout = time.Hour
		})
		f.Add(m.Open[0], false, consumetest.Numbered(4*claims)...)
		for range claims {
			f.Claim("a", 1)
		}

		time.Sleep(time.Second)
		s := f.Count(func() {
			var running sync.WaitGroup
			for range claims {
				running.Go(func() { f.Claim("a", 1) })
			}
			running.Wait()
		})
		if reads := s.Ops("get"); reads != 1 { // of a cursor that does not exist
			t.Errorf("the empty segment was read %d times, want once:\n%v", reads, s)
		}

		f.Add(m.Open[1], false, consumetest.Numbered(1)...)
		time.Sleep(time.Second)
		var got []consumetest.Received
		for range claims {
			got = append(got, f.Claim("a", 1)...)
		}
		if !slices.ContainsFunc(got, func(r consumetest.Received) bool { return r.Receipt().Segment == m.Open[1].ID }) {
			t.Error("a new message in the empty segment waits for the backlog of the other one")
		}
	})
}
