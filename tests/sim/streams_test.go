package sim

import (
	"os"
	"testing"
)

// TestStreams makes a run of each theme, and more until every race has occurred; or SPILLWAY_SIM_SEEDS many from SPILLWAY_SIM_SEED on.
func TestStreams(t *testing.T) {
	const most = 100
	first, least := number(t, "SPILLWAY_SIM_SEED", 1), number(t, "SPILLWAY_SIM_SEEDS", uint64(len(streamThemes())))
	fixed := os.Getenv("SPILLWAY_SIM_SEEDS") == ""
	met := make(map[string]int)
	runs := uint64(0)
	for ; runs < least || fixed && runs < most && len(met) < len(races()); runs++ {
		opts := Options{Seed: first + runs, Streams: true, Steps: int(number(t, "SPILLWAY_SIM_STEPS", 0)), KnownIssues: KnownIssues()}
		res := simulate(t, opts)
		if res.Finding != nil {
			report(t, opts, res)
			return
		}
		for _, race := range races() {
			if n := res.Counts[race]; n > 0 {
				met[race] += n
			}
		}
	}
	for _, race := range races() {
		if met[race] == 0 && runs >= most {
			t.Errorf("no run had %s", race)
		}
	}
	t.Logf("%d runs: %v", runs, met)
}
