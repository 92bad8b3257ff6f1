package diagnose_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func (f *fixture) postpone(delay time.Duration) {
	opts := consume.ReleaseOptions{Uncounted: true, HasDelay: true, Delay: delay, Reason: queue.ReasonPostponed}
	f.Must(f.Consume.Release(f.T.Context(), f.topic, "worker", f.claim(1), opts))
}

func TestPostponedMessageAndItsFollowersAreNoProblem(t *testing.T) {
	setup{sub: ordered()}.runWithHistory(t, func(f *fixture) {
		f.send("a", "a", "a")
		f.fail("once")
		f.fail("twice")
		f.postpone(2 * time.Hour)
		f.want()
		f.Advance(time.Hour)
		f.want()
		f.send("b")
		f.Advance(20 * time.Minute)
		f.want("error no_consumer 3") // the other key does wait for a consumer
	})
}

func TestPostponedMessageIsNotHeld(t *testing.T) {
	for _, keepFirst := range []bool{false, true} {
		setup{sub: topics.SubscriptionConfig{VisibilityTimeout: time.Hour, KeepFirstDelivery: keepFirst}}.runWithHistory(t, func(f *fixture) {
			f.send("a")
			f.postpone(time.Hour)
			f.Advance(time.Hour)
			f.claim(1)
			f.want()
		})
	}
}

func TestPostponementCountsAgainstADeclaredMaxLatency(t *testing.T) {
	setup{}.runWithHistory(t, func(f *fixture) {
		f.Must(f.Topics.UpdateSubscription(f.T.Context(), f.topic, "worker", wire.SubscriptionConfig{MaxLatency: new(60.0)}))
		f.send("a")
		f.postpone(time.Hour)
		f.Advance(10 * time.Minute)
		f.wantCause("error backoff 1", "Handlers have postponed 1 message.")
	})
}

func TestFailureWithoutAReasonEndsAPostponement(t *testing.T) {
	setup{sub: topics.SubscriptionConfig{Backoff: []time.Duration{time.Minute}}}.run(t, func(f *fixture) {
		f.send("a")
		f.postpone(0)
		f.fail("")
		f.want("info backoff 1")
	})
}
