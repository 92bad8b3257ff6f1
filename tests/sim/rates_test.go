package sim

import "testing"

// TestSeedsRates checks rate limits that are added, changed and removed while consumers work. Its first seed is close to
// one with the rarest of these situations, which shortens the search.
func TestSeedsRates(t *testing.T) {
	runSeeds(t, Options{Seed: 70, Often: []string{Rates, Floods}}, 3,
		"rate reached", "rate added", "rate changed", "rate removed",
		"rate reached with separate writes", "rate per key reached with separate writes",
		"rate per key reached", "rate per key added", "rate per key changed", "rate per key removed",
		"limited claims after a split", "limited claims after a merge", "limited claims of retries", "limited claims with fairness",
		"limited claims in key order", "limited claims in FIFO order", "limited claims from a chain", "limited claims from an older leaf",
		"limited claims with both kinds of leaf", "kills", "freezes", "seek",
	)
}

func TestSeedsRatesWithTriggers(t *testing.T) {
	runSeeds(t, Options{Workload: "triggers", Steps: scenarioSteps, Often: []string{Rates}}, 2,
		"rate reached", "rate per key reached", "rate reached with separate writes")
}

func TestSeedsRatesWithOwnership(t *testing.T) {
	runSeeds(t, Options{Often: []string{Rates, Ownership}}, 1, "rate reached", "claim calls with a response")
}
