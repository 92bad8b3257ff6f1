package sim

import "testing"

// TestSeedsTenants checks limits and order while competing functions move a blocked backlog to chains, under faults.
func TestSeedsTenants(t *testing.T) {
	runSeeds(t, Options{Often: []string{Tenants}}, 2,
		"limited backlogs moved to chains", "ordered backlogs moved to chains", "limited chains continued by an ack", "claims moved under a lease",
	)
}

// TestRareTenants_Slow simulates runs until those moves have met the rarer situations too.
func TestRareTenants_Slow(t *testing.T) {
	runSeeds(t, Options{Often: []string{Tenants}}, 12,
		"FIFO backlogs moved to chains", "ordered chains continued by an ack", "moves to chains in a successor", "kills", "freezes",
	)
}
