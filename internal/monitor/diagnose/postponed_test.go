package diagnose_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func (f *fixture) postpone(delay time.Duration) {
	opts := consume.ReleaseOptions{Uncounted: true, HasDelay: true, Delay: delay, Reason: queue.ReasonPostponed}
	f.Must(f.Consume.Release(f.T.Context(), f.topic, "worker", f.claim(1), opts))
}

func TestPostponedMessageAndItsFollowersAreNoProblem(t *testing.T) {
	setup{sub: ordered()}.run(t, func(f *fixture) {
		f.acceptLatency(70 * time.Minute)
		f.send("a", "a", "a")
		f.fail("once")
		f.fail("twice")
		f.postpone(2 * time.Hour)
		f.want()
		f.Advance(time.Hour)
		f.want()
		f.send("b")
		f.Advance(5 * time.Minute)
		f.want("info no_consumer 3") // the other key does wait for a consumer
	})
}

func TestPostponedMessageIsNotHeld(t *testing.T) {
	for _, keepFirst := range []bool{false, true} {
		setup{sub: topics.SubscriptionConfig{VisibilityTimeout: time.Hour, KeepFirstDelivery: keepFirst}}.run(t, func(f *fixture) {
			f.send("a")
			f.postpone(time.Hour)
			f.Advance(time.Hour)
			f.claim(1)
			if held := f.want("warning backoff 1").LongestInFlight; held != 0 { // it is late, but not because of its handler
				t.Errorf("got a message in flight for %v, want 0", held)
			}
		})
	}
}

func TestPostponementCountsAgainstTheMaxLatency(t *testing.T) {
	withDefaultAndDeclaredLatency(t, setup{}, func(f *fixture) {
		f.send("a")
		f.postpone(time.Hour)
		f.Advance(16 * time.Minute)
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
