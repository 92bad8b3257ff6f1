package backlog_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// examined is a system with the subscription "s" of the topic "t".
type examined struct{ *testsys.System }

func simulate(t *testing.T, topic topics.Config, sub topics.SubscriptionConfig, test func(f examined)) {
	testsys.Simulate(t, system.Deps{}, func(s *testsys.System) {
		s.CreateTopic("t", topic)
		s.Subscribe("t", "s", sub)
		test(examined{s})
	})
}

func (f examined) examine() *backlog.Examination {
	f.T.Helper()
	m := f.Topic("t")
	e, err := f.Backlog.Examine(f.T.Context(), m, m.Subscriptions["s"], backlog.StatusReads)
	f.Must(err)
	return e
}

func (f examined) send(keys ...string) {
	for _, key := range keys {
		f.Send("t", produce.Message{Key: []byte(key), Body: []byte("x"), Headers: map[string]string{"key": key}})
	}
}

func (f examined) claim(n int) []queue.Receipt { return testsys.Receipts(f.Claim("t", "s", n)) }

// handleAnother finishes a new message, so that the time of the last claim says nothing about older claims.
func (f examined) handleAnother() {
	f.send("other")
	f.Ack("t", "s", f.claim(1)...)
}

// hold keeps a claim alive for a number of 10-second steps, while other messages are handled.
func (f examined) hold(receipts []queue.Receipt, steps int) {
	for range steps {
		f.Advance(10 * time.Second)
		f.Must(f.Consume.Extend(f.T.Context(), "t", "s", receipts, 30*time.Second))
		f.handleAnother()
	}
}

func (f examined) wantInFlight(what string, want time.Duration) {
	f.T.Helper()
	if got := f.examine().Progress.LongestInFlight.Truncate(time.Second); got != want {
		f.T.Errorf("%s: in flight for %v, want %v", what, got, want)
	}
}

func TestTimeInFlightSurvivesReleasesButNotFailures(t *testing.T) {
	for name, sub := range map[string]topics.SubscriptionConfig{"unordered": {}, "ordered": {Ordering: record.OrderingKey}} {
		t.Run(name, func(t *testing.T) {
			simulate(t, topics.Config{}, sub, func(f examined) {
				ctx := f.T.Context()
				f.send("a")
				f.Advance(time.Hour)
				held := f.claim(1)
				f.Advance(5 * time.Second)
				f.wantInFlight("the last claim", 5*time.Second)
				f.hold(held, 7)
				f.wantInFlight("since the first extension", time.Minute)

				f.Must(f.Backlog.ChangePending(ctx, backlog.PendingChange{Topic: "t", Subscription: "s", Action: backlog.ActionRelease, All: true}))
				f.wantInFlight("released", 0)
				f.Advance(time.Hour)
				held = f.claim(1)
				f.wantInFlight("claimed again after an operator's release", time.Minute)
				f.hold(held, 6)
				f.Must(f.Consume.Release(ctx, "t", "s", held, consume.ReleaseOptions{Uncounted: true, HasDelay: true}))
				held = f.claim(1)
				f.wantInFlight("claimed again after an uncounted release", 2*time.Minute)

				f.Must(f.Consume.Release(ctx, "t", "s", held, consume.ReleaseOptions{}))
				held = f.claim(1)
				f.wantInFlight("retried after a failure", 0)
				f.hold(held, 4)
				f.wantInFlight("extended in the second delivery", 30*time.Second)
				f.Advance(time.Minute)
				f.wantInFlight("expired", 0)
				f.claim(1)
				f.wantInFlight("retried after an expiry", 0)
			})
		})
	}
}

func TestTimeInFlightOfAnSQSQueueIgnoresFailedDeliveries(t *testing.T) {
	simulate(t, topics.Config{}, topics.SubscriptionConfig{KeepFirstDelivery: true}, func(f examined) {
		f.send("a")
		f.hold(f.claim(1), 6)
		f.wantInFlight("the first delivery", time.Minute)
		f.Advance(time.Hour)
		f.claim(1)
		f.Advance(5 * time.Second)
		f.wantInFlight("the second delivery", 5*time.Second)
	})
}

func TestClaimStoresItsTimeOnlyIfItCanExceedMaxLatency(t *testing.T) {
	simulate(t, topics.Config{}, topics.SubscriptionConfig{}, func(f examined) {
		for maxLatency, want := range map[float64]time.Duration{30: 0, 10: 20 * time.Second} {
			f.Must(f.Topics.UpdateSubscription(f.T.Context(), "t", "s", wire.SubscriptionConfig{MaxLatency: &maxLatency}))
			f.send("a")
			claimed := f.Claim("t", "s", 1)
			f.Advance(20 * time.Second)
			f.handleAnother()
			f.wantInFlight("without an extension", want)
			f.Ack("t", "s", testsys.Receipts(claimed)...)
		}
	})
}

func TestInspectionCountsTheClaimedSuccessorsOfTheLongestMessage(t *testing.T) {
	simulate(t, topics.Config{}, topics.SubscriptionConfig{Ordering: record.OrderingKey}, func(f examined) {
		f.send("done", "a", "b", "a", "a")
		held := f.claim(5)
		f.Ack("t", "s", queue.Receipt{Segment: held[0].Segment, Claim: held[0].Claim, Lo: 0, Hi: 1})
		f.send("a")
		f.Advance(20 * time.Second)
		got := f.examine().Inspect(f.T.Context()).InFlight
		if got == nil || got.ID.Offset != 1 || string(got.Key) != "a" || got.ClaimedSuccessors != 2 || got.InFlightFor < 20*time.Second {
			t.Errorf("got %+v, want message 1 of key a with 2 successors, in flight for 20s", got)
		}
	})
}
