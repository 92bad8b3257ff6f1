package sim

import "testing"

// TestSeedsReverts checks that the claims which reach no client are taken back, and no others.
func TestSeedsReverts(t *testing.T) {
	for name, opts := range map[string]Options{
		"queues":    {Often: []string{Reverts}},
		"ownership": {Often: []string{Reverts, Ownership}},
		"failover":  {Often: []string{Reverts}, Workload: failoverWorkload},
	} {
		t.Run(name, func(t *testing.T) {
			runSeeds(t, opts, 2, "checks for undelivered claims", "messages reverted by revert")
		})
	}
}

// TestSeedsRevertsInChains adds the claims of chains, and those that lack their tokens.
func TestSeedsRevertsInChains(t *testing.T) {
	runSeeds(t, Options{Often: []string{Reverts, Floods, Rates}}, 2, "checks for undelivered claims", "messages reverted by claim")
}
