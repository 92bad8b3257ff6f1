package sim

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
)

// TestSeedsDistributions checks distributions under faults.
func TestSeedsDistributions(t *testing.T) {
	runSeeds(t, Options{Often: []string{Distributions}}, 3, "distributed messages released", "distributed claims expired")
}

// TestEachKindOfDistribution lets claims compete without faults until each kind of distribution has occurred, and drains the backlog.
// Random runs would take much longer to cover all of them.
func TestEachKindOfDistribution(t *testing.T) {
	const fromLeaf, ofFailed = "distributions from a leaf", "distributions of failed messages"
	for wanted, seed := range map[string]uint64{
		"unordered distributions": 4, "ordered distributions": 1, "fair distributions": 2, "FIFO distributions": 3, fromLeaf: 10, ofFailed: 1,
	} {
		t.Run(wanted, func(t *testing.T) {
			res := simulate(t, Options{Seed: seed, Times: TimesCoarse, Often: []string{Distributions}, Without: []string{"skew"}, script: func(w *world) {
				l := w.load
				w.healed.Store(true)
				l.distributions.willHold = false
				l.topics[0].subs[0].config.VisibilityTimeout = time.Minute
				if wanted == ofFailed {
					l.topics[0].subs[0].config.MaxDeliveries, l.topics[0].subs[0].config.DeadLetterTopic = 0, ""
				}
				for l.produceBacklog() {
					w.runUntilIdle()
				}
				if wanted == fromLeaf {
					// Claims of the messages behind the flood make it move to a leaf.
					for range 2 {
						l.await(l.produceAs(l.producers[0]))
					}
					for range 40 {
						l.await(l.smallClaim())
					}
				}
				if wanted == ofFailed {
					l.await(l.beginClaim(l.topics[0].subs[0], consume.ClaimRequest{Topic: "t0", Subscription: "s0", MaxMessages: 60}))
					l.releaseWith(l.claimed[0], consume.ReleaseOptions{HasDelay: true})
					w.runUntilIdle()
					l.await(l.produceAs(l.producers[0]))
				}
				for round := 0; round < 10 && w.result.Counts[wanted] == 0; round++ {
					l.competingClaims()
					w.runUntilIdle()
					time.Sleep(time.Second)
				}
				w.drainSub(l.topics[0].name, l.subs(l.topics[0].name)[0])
			}})
			if res.Finding != nil || res.Counts[wanted] == 0 {
				t.Errorf("finding: %v; counts: %v", res.Finding, res.Counts)
			}
		})
	}
}

// TestRareDistributions_Slow simulates runs until distributions have met the rarer situations too.
func TestRareDistributions_Slow(t *testing.T) {
	runSeeds(t, Options{Often: []string{Distributions}}, 4,
		"unordered refills", "ordered refills", "fair refills", "FIFO refills",
		"distributions of failed messages", "distributions with overlapping leaves", "distributed claims moved to a chain",
		"distributions in a successor", "ordered claims behind a distributed predecessor",
		"held receipts acked after a distribution",
		"distributed messages expired", "distributed messages dead-lettered",
		"moves of distributed messages with fault lost", "moves of distributed messages with fault doubled", "distributions that arrive late",
		"kills", "freezes",
	)
}
