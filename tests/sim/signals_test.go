package sim

import "testing"

// signalSteps is small, because a quiet period with all of its requests is one step.
const signalSteps = 400

// TestSeedsSignals checks that no poll sleeps through a message while hints are late or lost.
func TestSeedsSignals(t *testing.T) {
	runSeeds(t, Options{Steps: signalSteps, Often: []string{Signals}}, 3, "checks of polls in a long sleep",
		"hints that arrive late", "hints lost in a crash", "hints stuck in a frozen process", "hints missed by a reconnecting listener",
	)
}

func TestSeedsSignalsWithOtherThemes(t *testing.T) {
	for name, opts := range map[string]Options{
		"floods and rates": {Often: []string{Signals, Floods, Rates}},
		"operators":        {Often: []string{Signals, Operators}},
		"ownership":        {Often: []string{Signals, Ownership}},
		"failover":         {Often: []string{Signals}, Workload: failoverWorkload},
	} {
		t.Run(name, func(t *testing.T) {
			opts.Steps = signalSteps
			runSeeds(t, opts, 1, "checks of waiting polls")
		})
	}
}
