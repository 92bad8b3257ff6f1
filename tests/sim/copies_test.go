package sim

import "testing"

func TestSeedsCopies(t *testing.T) {
	runSeeds(t, Options{Workload: copiesWorkload}, 4,
		"copies taken during maintain", "copies taken during compact", "old snapshots started", "gates closed by a rival",
		"takeovers by a newer store", "takeovers by an older store", "suspensions", "objects undeleted",
		"failovers that lose a commit of the gate", "requests during an outage of the bucket", "kills", "freezes", "late requests",
		"merges with a closed gate", "uploads aborted", "files written", "archives checked",
	)
}

// TestSeedsUpgradedCopies begins each run with a store of a version without tokens.
func TestSeedsUpgradedCopies(t *testing.T) {
	runSeeds(t, Options{Workload: copiesWorkload, Often: []string{"upgrade", "settle"}}, 2,
		"copies started before their upgraded original", "stamps before the first takeover", "gates closed by an upgrade", "takeovers after an upgrade",
	)
}

// TestSeedsRareCopies makes the situations frequent that few runs of TestSeedsCopies reach.
func TestSeedsRareCopies(t *testing.T) {
	runSeeds(t, Options{Workload: copiesWorkload, Often: []string{"twin", "settle", "repair", "overtake-deletion"}}, 1,
		"deletions by a twin", "gates closed by a twin", "repairs that find leftovers with a closed gate", "deletions overtaken by a takeover",
	)
}
