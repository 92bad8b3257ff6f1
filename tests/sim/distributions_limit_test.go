package sim

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
)

// A process reuses a count of the leaves that was slow. Claims of distributed messages do not raise LeafClaims, so such a count must
// not hide them from max_in_flight.
func TestInFlightLimitAfterSlowCountOfDistributedLeaves(t *testing.T) {
	res := simulate(t, Options{Seed: 4, Times: TimesCoarse, Often: []string{Distributions}, Without: []string{"skew"}, script: func(w *world) {
		l, s := w.load, w.load.topics[0].subs[0]
		w.healed.Store(true)
		l.distributions.willHold = false
		s.config.MaxInFlight, s.config.VisibilityTimeout = 128, time.Hour
		for l.produceBacklog() {
			w.runUntilIdle()
		}
		for round := 0; round < 10 && w.result.Counts["unordered refills"] == 0; round++ {
			l.competingClaims()
			w.runUntilIdle()
			time.Sleep(time.Second)
		}

		l.pinned = w.instances[0]
		req := consume.ClaimRequest{Topic: s.topic.name, Subscription: s.name, MaxMessages: 10}
		l.beginClaim(s, req)
		for w.quiesce(); w.serveOne(); w.quiesce() {
			w.quiesce()
			time.Sleep(10 * time.Millisecond)
		}
		for range 20 {
			l.beginClaim(s, req)
			w.runUntilIdle()
		}
	}})
	if res.Finding != nil {
		t.Error(res.Finding)
	}
	if res.Counts["unordered refills"] == 0 {
		t.Error("too few messages were distributed to exceed the limit")
	}
}
