package engine

import (
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/delay"
	"github.com/spillway-mq/spillway/internal/features/logread"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func (fx *streamFixture) wantBodies(what string, got []message, want ...string) {
	fx.T.Helper()
	var bodies []string
	for _, m := range got {
		bodies = append(bodies, m.body)
	}
	slices.Sort(bodies)
	if !slices.Equal(bodies, want) {
		fx.T.Errorf("%s has %.200q, want %q", what, bodies, want)
	}
}

// sendMixedDelayed produces two delayed messages in one request. One expires after a minute and the other never does.
func (fx *streamFixture) sendMixedDelayed(wait time.Duration) (expiring queue.DelayedID) {
	fx.CreateTopic("dead", topics.Config{})
	fx.CreateTopic("t", topics.Config{DefaultDelay: wait})
	fx.subscribeWithDeadLetters("t", "s")
	fx.sendBatch("t", produce.Message{Key: []byte("k"), Body: []byte("expired"), TTL: time.Minute},
		produce.Message{Key: []byte("other"), Body: []byte("alive")})
	waiting, _, err := fx.Delay.List(fx.T.Context(), "t", delay.ListOptions{Limit: 10})
	fx.Must(err)
	return waiting[slices.IndexFunc(waiting, func(m delay.Message) bool { return m.Expires != 0 })].ID
}

func TestDelayedMessageThatExpiresIsNotDelivered(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		fx := newStreamFixture(t)
		fx.sendMixedDelayed(30 * time.Second)
		fx.Advance(time.Minute)
		fx.wantBodies("the subscription", fx.settle("t", "s", "bug"), "alive")
		fx.wantBodies("the dead-letter topic", fx.read("dead"), "alive")
		fx.wantBodies("the log", fx.read("t"), "alive")
		peeked, err := fx.LogRead.Peek(t.Context(), logread.PeekRequest{Topic: "t"})
		if err != nil || len(peeked.Deliveries) != 1 {
			t.Errorf("Peek returned %d deliveries, %v; want 1", len(peeked.Deliveries), err)
		}
	})
}

func TestExpiredDelayedMessageIsNeitherShownNorDeadLettered(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		fx := newStreamFixture(t)
		id := fx.sendMixedDelayed(10 * time.Minute)
		fx.Advance(time.Minute)
		waiting, _, err := fx.Delay.List(t.Context(), "t", delay.ListOptions{Limit: 10, Bodies: true, Unexpired: true})
		if err != nil || len(waiting) != 1 || string(waiting[0].Body) != "alive" {
			t.Errorf("List = %+v, %v; want only the unexpired message", waiting, err)
		}
		if _, err := fx.Delay.Get(t.Context(), "t", id); queue.CodeOf(err) != queue.CodeDelayedNotFound {
			t.Errorf("Get of the expired message: got error %v, want not found", err)
		}
		fx.Must(fx.Delay.Seal(t.Context(), "t", true))
		fx.wantBodies("the dead-letter topic", fx.read("dead"), "alive")
	})
}

func TestClaimOnAPurgedMessageCannotBeExtended(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		fx := newStreamFixture(t)
		fx.CreateTopic("t", topics.Config{})
		fx.Must(fx.Topics.CreateSubscription(t.Context(), "t", "s", topics.SubscriptionConfig{}, topics.Start{}))
		sent := fx.send("t", 2)
		claimed, err := fx.Consume.Claim(t.Context(), consume.ClaimRequest{Topic: "t", Subscription: "s"})
		fx.Must(err)
		lost := func() (out []bool) {
			errs, err := fx.Consume.Extend(t.Context(), "t", "s", testsys.Receipts(claimed), time.Minute)
			fx.Must(err)
			for _, err := range errs {
				out = append(out, queue.CodeOf(err) == queue.CodeClaimLost)
			}
			return out
		}
		fx.Must(fx.Topics.Truncate(t.Context(), "t", sent[3].time()))
		if got := lost(); !slices.Equal(got, []bool{true, false}) {
			t.Errorf("claims lost after a truncation: got %v, want only the first", got)
		}
		fx.Must(fx.Delay.Purge(t.Context(), "t"))
		if got := lost(); !slices.Equal(got, []bool{true, true}) {
			t.Errorf("claims lost after a purge: got %v, want both", got)
		}
	})
}

// The value "new" replaces "old", and then expires before the compactor is allowed to drop "old".
func TestExpiryDoesNotBringBackAReplacedValue(t *testing.T) {
	for name, c := range map[string]struct {
		retention     record.Retention
		split, forked bool
	}{
		"merged":                        {},
		"in a successor":                {split: true},
		"in a successor, with an age":   {split: true, retention: record.Retention{Age: 1000 * time.Hour}},
		"beside a fork":                 {forked: true},
		"in a successor, beside a fork": {split: true, forked: true},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				fx, ctx := newStreamFixture(t), t.Context()
				fx.CreateTopic("t", topics.Config{Compaction: record.LatestPerKey, Retention: c.retention})
				fx.sendBatch("t", produce.Message{Key: []byte("k"), Body: []byte("old")})
				if c.forked {
					fx.Must(fx.Topics.Fork(ctx, "t", "fork", latest()))
				} else {
					fx.Must(fx.Topics.CreateSubscription(ctx, "t", "idle", topics.SubscriptionConfig{}, topics.Start{}))
				}
				if c.split {
					fx.reshape("t", 0)
				}
				for range 32 { // enough to fill a page of their own in a successor
					fx.sendBatch("t", produce.Message{Key: []byte("k"), Body: []byte("new"), TTL: time.Minute})
				}
				for range 33 { // enough for a merge
					fx.sendBatch("t", produce.Message{Key: []byte("k2"), Body: make([]byte, 200), TTL: 50 * time.Hour})
				}
				fx.compactHours(30)
				if c.forked {
					fx.Must(fx.Topics.Delete(ctx, "fork"))
				} else {
					fx.Must(fx.Topics.DeleteSubscription(ctx, "t", "idle"))
				}
				fx.compactHours(60)
				fx.wantBodies("the table", fx.read("t"))
				if n := fx.stored(); n > 1 { // the last value of k2 may wait for the next pass
					t.Errorf("%d messages are still stored, want at most 1", n)
				}
			})
		})
	}
}
