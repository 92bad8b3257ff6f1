package sim

import "testing"

// TestSeedsStarvation checks that nothing starves in one run of each delivery rule, which together have every cursor layout.
func TestSeedsStarvation(t *testing.T) {
	wanted := []string{
		"responses that leave messages claimable", "redeliveries from the only record", "redeliveries from a leaf", "redeliveries from a chain",
	}
	for _, rule := range deliveryRules() {
		wanted = append(wanted, "redeliveries with "+string(rule))
	}
	runSeeds(t, Options{Workload: starvationWorkload}, uint64(len(deliveryRules())), wanted...)
}

// TestRareStarvation_Slow simulates the other combinations of a rule and a layout, and more runs until every situation has occurred.
func TestRareStarvation_Slow(t *testing.T) {
	wanted := []string{
		"redeliveries in batches", "redeliveries of large messages", "redeliveries from a first record beside leaves",
		"redeliveries from a distributed leaf", "redeliveries after a split", "redeliveries after a merge",
		"keys unblocked in a successor", "kills", "freezes", "late requests",
	}
	for _, mode := range []failureMode{failsByExpiry, failsByRelease, failsByUncounted, failsByVisibility} {
		wanted = append(wanted, "redeliveries after "+string(mode))
	}
	for _, mode := range []dropMode{dropsByPurge, dropsByTruncation, dropsByTimeToLive} {
		wanted = append(wanted, "keys unblocked by "+string(mode))
	}
	rules := uint64(len(deliveryRules()))
	runSeeds(t, Options{Workload: starvationWorkload, Seed: rules + 1}, rules*uint64(cursorLayouts-1), wanted...)
}
