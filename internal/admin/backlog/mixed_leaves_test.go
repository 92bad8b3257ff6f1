package backlog_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

const mixedMessages = 240

// withMixedLeaves runs test on a subscription that got a rate limit per key when its cursor had leaves by offset. All
// messages wait an hour for a retry: in those leaves, in chains with and without a key, and in the first record.
func withMixedLeaves(t *testing.T, test func(s *testsys.System, seg queue.SegmentID)) {
	testsys.Simulate(t, system.Deps{}, func(s *testsys.System) {
		ctx := s.T.Context()
		s.CreateTopic("dead", topics.Config{})
		s.CreateTopic("t", topics.Config{})
		s.Subscribe("t", "s", topics.SubscriptionConfig{MaxDeliveries: 5, DeadLetterTopic: "dead"})
		for i := range mixedMessages {
			if i == mixedMessages/2 {
				s.Must(s.Topics.UpdateSubscription(ctx, "t", "s", wire.SubscriptionConfig{RateLimitPerKey: &wire.RateLimit{Deliveries: 1000}}))
				s.Advance(10 * time.Second)
			}
			s.Send("t", produce.Message{Key: []byte("ab"[:i%3]), Body: []byte("x")})
			failure := consumetest.FailFor(time.Hour, fmt.Sprintf("%0200d", i)) // long reasons fill the records
			s.Must(s.Consume.Release(ctx, "t", "s", testsys.Receipts(s.Claim("t", "s", 1)), failure))
		}
		m, inChain := s.Topic("t"), make(map[bool]int)
		for leaf, err := range meta.Records[*record.Cursor](ctx, s.Records, record.AllLeaves(m.Subscriptions["s"].ID, m.Open[0].ID)) {
			s.Must(err)
			inChain[leaf.Chain() != ""]++
		}
		if len(inChain) != 2 {
			s.T.Fatalf("got the leaves %v, want both kinds", inChain)
		}
		wantMixedCounts(s, 0, mixedMessages)
		test(s, m.Open[0].ID)
	})
}

func wantMixedCounts(s *testsys.System, ready, waiting uint64) {
	s.T.Helper()
	st, err := s.Backlog.Status(s.T.Context(), "t", "s")
	if err != nil || st.Ready != ready || st.Delayed != waiting || st.InFlight != 0 {
		s.T.Errorf("got %+v and %v, want %d ready and %d waiting", st, err, ready, waiting)
	}
	if findings := s.Fsck(); len(findings) > 0 {
		s.T.Errorf("fsck found %q", findings)
	}
}

func TestMixedLeavesAreListed(t *testing.T) {
	withMixedLeaves(t, func(s *testsys.System, _ queue.SegmentID) {
		q, listed := backlog.PendingQuery{Topic: "t", Subscription: "s", Limit: 7}, 0
		for more := true; more; more = q.Cursor != "" {
			page, err := s.Backlog.ListPending(s.T.Context(), q)
			s.Must(err)
			q.Cursor, listed = page.Next, listed+len(page.Messages)
			for _, m := range page.Messages {
				if got, err := s.Lookup.MessageStatus(s.T.Context(), "t", "s", m.ID.String()); err != nil || got.State != backlog.PendingWaiting {
					s.T.Errorf("message %s: got the state %q and %v, want waiting", m.ID, got.State, err)
				}
			}
		}
		if listed != mixedMessages {
			s.T.Errorf("listed %d messages, want %d", listed, mixedMessages)
		}
	})
}

func TestMixedLeavesAreChanged(t *testing.T) {
	withMixedLeaves(t, func(s *testsys.System, seg queue.SegmentID) {
		change := func(req backlog.PendingChange) {
			req.Topic, req.Subscription = "t", "s"
			for more := true; more; more = req.Cursor != "" {
				changed, err := s.Backlog.ChangePending(s.T.Context(), req)
				s.Must(err)
				req.Cursor = changed.Next
			}
		}
		change(consumetest.ByID(backlog.ActionSkip, &record.Segment{ID: seg}, 0, 1, 130, 239))
		change(consumetest.ByID(backlog.ActionDeadLetter, &record.Segment{ID: seg}, 3, 50, 132, 238))
		wantMixedCounts(s, 0, mixedMessages-8)
		change(forAll(backlog.ActionRetry))
		wantMixedCounts(s, mixedMessages-8, 0)
		for range 20 {
			if receipts := testsys.Receipts(s.Claim("t", "s", 100)); len(receipts) > 0 {
				s.Ack("t", "s", receipts...)
			}
		}
		wantMixedCounts(s, 0, 0)
	})
}

func TestMixedLeavesAreRedriven(t *testing.T) {
	withMixedLeaves(t, func(s *testsys.System, _ queue.SegmentID) {
		s.Advance(time.Hour)
		s.Must(s.Redrive.Start(s.T.Context(), "t", record.RedriveConfig{Subscription: "s", To: "dead"}))
		s.Must(s.Redrive.Run(s.T.Context()))
		wantMixedCounts(s, 0, 0)
	})
}
