package sim

import "testing"

func TestSeedsCopies(t *testing.T) {
	runSeeds(t, Options{Workload: copiesWorkload}, 4,
		"copies taken during maintain", "copies taken during compact", "old snapshots started", "gates closed by a rival",
		"takeovers by a newer store", "takeovers by an older store", "takeovers of an unprotected bucket", "suspensions", "objects undeleted",
		"failovers that lose a commit of the gate", "requests during an outage of the bucket", "kills", "freezes", "late requests",
		"merges with a closed gate", "uploads aborted", "files written", "archives checked",
	)
}

// TestSeedsRareCopies makes the situations frequent that few runs of TestSeedsCopies reach.
func TestSeedsRareCopies(t *testing.T) {
	runSeeds(t, Options{Workload: copiesWorkload, Often: []string{"twin", "settle", "repair", "overtake-deletion"}}, 1,
		"deletions by a twin", "gates closed by a twin", "repairs that find leftovers with a closed gate", "deletions overtaken by a takeover",
	)
}
