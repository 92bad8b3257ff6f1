package backlog_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func withDeadLetterTopic(t *testing.T, dead topics.Config, test func(f examined)) {
	testsys.Simulate(t, system.Deps{}, func(s *testsys.System) {
		s.CreateTopic("dead", dead)
		s.CreateTopic("t", topics.Config{})
		s.Subscribe("t", "s", topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"})
		test(examined{s})
	})
}

func (f examined) failAll(n int) {
	for n > 0 {
		receipts := f.claim(n)
		f.Must(f.Consume.Release(f.T.Context(), "t", "s", receipts, consume.ReleaseOptions{Reason: "declined"}))
		n -= max(1, len(receipts))
	}
}

func (f examined) wantOutcome(subscription string, offset queue.Offset, want string) backlog.Outcome {
	f.T.Helper()
	msg, err := f.Lookup.MessageStatus(f.T.Context(), "t", subscription, queue.MessageID{Segment: f.Topic("t").Segments[0].ID, Offset: offset}.String())
	f.Must(err)
	got := msg.Outcome
	if msg.State != backlog.MessageFinished || got.Kind != want {
		f.T.Fatalf("message %d is %s with the outcome %s, want %s", offset, msg.State, got.Kind, want)
	}
	return got
}

func TestOutcomeTellsAnAckFromADeadLetter(t *testing.T) {
	withDeadLetterTopic(t, topics.Config{}, func(f examined) {
		f.Subscribe("t", "other", topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"})
		f.send(slices.Repeat([]string{"k"}, 70)...)
		f.Ack("t", "s", f.claim(1)...)
		f.failAll(69) // the first dead letter is in a page
		f.Ack("t", "other", testsys.Receipts(f.Claim("t", "other", 2))...)
		f.wantOutcome("s", 0, wire.OutcomeAcknowledged)
		f.wantOutcome("other", 1, wire.OutcomeAcknowledged)
		got := f.wantOutcome("s", 1, wire.OutcomeDeadLettered)
		want := queue.MessageID{Segment: f.Topic("dead").Segments[0].ID}
		if got.DeadLetterTopic != "dead" || got.DeadLetter.ID != want || got.DeadLetter.Reason != "declined" {
			t.Errorf("the dead letter is %+v in %q", got.DeadLetter, got.DeadLetterTopic)
		}
	})
}

func TestOutcomeIsUnknownOnceTheDeadLetterHasExpired(t *testing.T) {
	withDeadLetterTopic(t, topics.Config{Retention: record.Retention{Age: time.Hour}}, func(f examined) {
		f.send("a")
		f.failAll(1)
		f.Advance(2 * time.Hour)
		f.wantOutcome("s", 0, wire.OutcomeUnknown)
		f.send("b")
		f.Ack("t", "s", f.claim(1)...)
		f.wantOutcome("s", 1, wire.OutcomeAcknowledged)
	})
}

func TestOutcomeIsUnknownAfterTheSubscriptionHasChanged(t *testing.T) {
	withDeadLetterTopic(t, topics.Config{}, func(f examined) {
		f.send("a")
		f.failAll(1)
		f.Advance(time.Minute)
		f.Must(f.Topics.UpdateSubscription(f.T.Context(), "t", "s", wire.SubscriptionConfig{MaxDeliveries: new(0), DeadLetterTopic: new("")}))
		if got := f.wantOutcome("s", 0, wire.OutcomeUnknown); !strings.Contains(got.Detail, "the subscription has changed") {
			t.Errorf("the detail is %q, want it to name the change", got.Detail)
		}
		f.Advance(time.Minute)
		f.send("b")
		f.Ack("t", "s", f.claim(1)...)
		f.wantOutcome("s", 1, wire.OutcomeAcknowledged)
	})
}
