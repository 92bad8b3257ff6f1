package sim

import "testing"

// TestSeedsOperators checks operators' actions on pending messages, in races with consumers and faults.
func TestSeedsOperators(t *testing.T) {
	runSeeds(t, Options{Often: []string{Operators}}, 4,
		"operator release by ID", "operator retry by ID", "operator skip by ID", "operator dead_letter by ID",
		"operator release of all", "operator retry of all", "operator skip of all", "operator dead_letter of all",
		"messages excluded by the state waiting", "messages excluded by the state in_flight", "operator dry runs", "pending messages listed",
		"operator changes of undelivered messages", "messages passed by an operator", "operator changes in a leaf",
		"operator changes in a split or merged segment", "operator changes in an ordered subscription", "operator changes of messages that get acked",
		"operator writes that conflict", "operator writes with fault lost", "operator writes with fault doubled", "operator changes that arrive late",
	)
}

func TestSeedsRedrivesByID(t *testing.T) {
	runSeeds(t, Options{Workload: "redrive", Steps: scenarioSteps, Often: []string{Operators}}, 1,
		"messages redriven by ID", "IDs skipped by a redrive", "keys redriven by ID from several segments",
	)
}

// TestSeedsCompression checks the bodies in compressed batches of several blocks, before and after the compactor moves them.
func TestSeedsCompression(t *testing.T) {
	runSeeds(t, Options{Often: []string{Compression}}, 3,
		"claims of large batches compressed by a server", "reads of large batches compressed by a server",
		"moves of large batches compressed by a server", "claims of moved batches compressed by a server", "reads of moved batches compressed by a server",
		"claims of large batches compressed by a client", "moves of large batches compressed by a client",
		"large compressed batches in several segments",
	)
}

// TestSeedsLargeGroups checks groups that take several appends, when their segment is sealed before or between those.
func TestSeedsLargeGroups(t *testing.T) {
	runSeeds(t, Options{Often: []string{LargeGroups}}, 3,
		"large groups appended", "large groups with three appends",
		"large groups rejected after a split", "large groups rejected after a merge",
		"large groups interrupted by a split", "large groups interrupted by a merge",
	)
}

// TestSeedsLongCalls checks the order of a key within calls that take several appends, some of which fail.
func TestSeedsLongCalls(t *testing.T) {
	runSeeds(t, Options{Seed: 6, Often: []string{LongCalls}}, 2, "long calls stored by a retry", "long calls of uploads")
}

// TestSeedsLongClaims checks that settled messages are claimable when promised, where the expiry of their claims would come far too late.
func TestSeedsLongClaims(t *testing.T) {
	runSeeds(t, Options{Often: []string{LongClaims}}, 2, "settles that make a leaf due earlier", "settles that make a chain due earlier")
}

// TestSeedsSeeks checks that a seek keeps every live claim that a client has received.
func TestSeedsSeeks(t *testing.T) {
	runSeeds(t, Options{Often: []string{"seek"}}, 2, "claims kept by a seek")
}

func TestSeedsSeeksWithKeys(t *testing.T) {
	runSeeds(t, Options{Often: []string{"seek", Floods}}, 2, "claims kept by a seek")
}
