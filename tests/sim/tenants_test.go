package sim

import "testing"

// TestSeedsTenants checks limits and order while competing functions sort a blocked backlog into shared leaves and chains, under faults.
func TestSeedsTenants(t *testing.T) {
	runSeeds(t, Options{Often: []string{Tenants}}, 2,
		"limited spills", "ordered spills", "limited sorts", "ordered sorts", "sorts into shards", "key lists", "key lists read",
		"limited backlogs moved to chains", "ordered backlogs moved to chains", "claims moved by a sort",
		"limited moves from shared leaves to chains", "ordered moves from shared leaves to chains", "limited chains continued by an ack",
	)
}

// TestRareTenants_Slow simulates runs until those moves have met the rarer situations too.
func TestRareTenants_Slow(t *testing.T) {
	runSeeds(t, Options{Often: []string{Tenants}}, 12,
		"FIFO spills", "FIFO sorts", "FIFO backlogs moved to chains", "sorts without shards", "sorts that move every key",
		"moves from several shared leaves", "moves from a shared leaf alone",
		"ordered chains continued by an ack", "moves to chains in a successor", "kills", "freezes",
	)
}
