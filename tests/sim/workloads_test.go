package sim

import (
	"os"
	"slices"
	"testing"
)

// TestStreams simulates one run per theme, and more until every race has occurred. If SPILLWAY_SIM_SEEDS is set, it
// simulates that many runs from SPILLWAY_SIM_SEED.
func TestStreams(t *testing.T) {
	const maximum = 100
	first, minimum := envNumber(t, "SPILLWAY_SIM_SEED", 1), envNumber(t, "SPILLWAY_SIM_SEEDS", uint64(len(streamThemes())))
	fixed := os.Getenv("SPILLWAY_SIM_SEEDS") == ""
	seen := make(map[string]int)
	runs := uint64(0)
	for ; runs < minimum || fixed && runs < maximum && len(seen) < len(races()); runs++ {
		opts := Options{Seed: first + runs, Streams: true, Steps: int(envNumber(t, "SPILLWAY_SIM_STEPS", 0))}
		res := simulate(t, opts)
		if res.Finding != nil {
			report(t, opts, res)
			return
		}
		for _, race := range races() {
			if n := res.Counts[race]; n > 0 {
				seen[race] += n
			}
		}
	}
	for _, race := range races() {
		if seen[race] == 0 && runs >= maximum {
			t.Errorf("no run covered %s", race)
		}
	}
	t.Logf("%d runs: %v", runs, seen)
}

// TestFloods simulates at least SPILLWAY_SIM_SEEDS runs from SPILLWAY_SIM_SEED, and more until each expected event has
// occurred.
func TestFloods(t *testing.T) {
	const maximum = 100
	missing := map[string]bool{"kills": true, "freezes": true, "flood messages skipped": true, "claims from segments that opened early": true}
	first, minimum := envNumber(t, "SPILLWAY_SIM_SEED", 1), envNumber(t, "SPILLWAY_SIM_SEEDS", 5)
	for run := uint64(0); run < minimum || run < maximum && len(missing) > 0; run++ {
		opts := Options{Seed: first + run, Often: []string{Floods}, Steps: int(envNumber(t, "SPILLWAY_SIM_STEPS", 0))}
		res := simulate(t, opts)
		if res.Finding != nil {
			report(t, opts, res)
			t.Fatal("add --often floods to that command")
		}
		for what := range res.Counts {
			delete(missing, what)
		}
	}
	if len(missing) > 0 {
		t.Errorf("no run covered %q", sortedKeys(missing))
	}
}

func TestRedrives(t *testing.T) {
	runWorkload(t, "redrive", 3, "messages redriven", "redrivers killed", "freezes", "redrives canceled", "paused claims", "purges")
}

func TestTriggers(t *testing.T) {
	runWorkload(t, "triggers", 2, "calls of targets", "kills", "freezes", "lost events", "doubled events")
}

// runWorkload simulates at least SPILLWAY_SIM_SEEDS runs from SPILLWAY_SIM_SEED, and more until each wanted event has
// occurred.
func runWorkload(t *testing.T, workload string, seeds uint64, wanted ...string) {
	t.Helper()
	first, minimum := envNumber(t, "SPILLWAY_SIM_SEED", 1), envNumber(t, "SPILLWAY_SIM_SEEDS", seeds)
	counts := make(map[string]int)
	for runs := uint64(0); runs < minimum || len(wanted) > 0; runs++ {
		if runs > minimum+100 {
			t.Fatalf("no run covered %q", wanted)
		}
		opts := Options{Seed: first + runs, Workload: workload, Steps: int(envNumber(t, "SPILLWAY_SIM_STEPS", 1500))}
		if runs < 3 || runs >= minimum { // runs with published times take several times as long
			opts.Times = TimesCoarse
		}
		res := simulate(t, opts)
		if res.Finding != nil {
			report(t, opts, res)
			return
		}
		if runs%10 == 0 && simulate(t, opts).Text() != res.Text() {
			t.Errorf("seed %d produced two different histories", opts.Seed)
		}
		for what, n := range res.Counts {
			counts[what] += n
		}
		wanted = slices.DeleteFunc(wanted, func(what string) bool { return counts[what] > 0 })
	}
	t.Log(counts)
}
