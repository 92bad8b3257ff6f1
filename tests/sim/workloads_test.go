package sim

import (
	"os"
	"testing"
)

// TestSeedsStreams simulates one run per theme, and more until every race has occurred. If SPILLWAY_SIM_SEEDS is set, it
// simulates that many runs from SPILLWAY_SIM_SEED.
func TestSeedsStreams(t *testing.T) {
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

// TestSeedsFloods simulates at least SPILLWAY_SIM_SEEDS runs from SPILLWAY_SIM_SEED, and more until each expected event has
// occurred.
func TestSeedsFloods(t *testing.T) {
	const maximum = 100
	missing := map[string]bool{"kills": true, "freezes": true, "flood messages skipped": true, "claims from segments that opened early": true}
	first, minimum := envNumber(t, "SPILLWAY_SIM_SEED", 1), envNumber(t, "SPILLWAY_SIM_SEEDS", 5)
	for run := uint64(0); run < minimum || run < maximum && len(missing) > 0; run++ {
		opts := Options{Seed: first + run, Often: []string{Floods}, Steps: int(envNumber(t, "SPILLWAY_SIM_STEPS", 0))}
		res := simulate(t, opts)
		if res.Finding != nil {
			report(t, opts, res)
			return
		}
		for what := range res.Counts {
			delete(missing, what)
		}
	}
	if len(missing) > 0 {
		t.Errorf("no run covered %q", sortedKeys(missing))
	}
}

// scenarioSteps is the length of a run of Options.Workload.
const scenarioSteps = 1500

func TestSeedsRedrives(t *testing.T) {
	runSeeds(t, Options{Workload: "redrive", Steps: scenarioSteps}, 3,
		"messages redriven", "redrivers killed", "freezes", "redrives canceled", "paused claims", "purges")
}

func TestSeedsFreeing(t *testing.T) {
	runSeeds(t, Options{Workload: freeingWorkload}, 3,
		"q freed behind the start", "q.dead freed behind the start", "cancelled jobs freed", "jobs copied", "dead letters retried",
		"dead letters discarded", "seeks", "kills", "freezes")
}

func TestSeedsTriggers(t *testing.T) {
	runSeeds(t, Options{Workload: "triggers", Steps: scenarioSteps}, 2, "calls of targets", "kills", "freezes", "lost events", "doubled events")
}

func TestSeedsJobs(t *testing.T) {
	runSeeds(t, Options{Workload: jobsWorkload}, 2,
		"jobs started", "jobs dropped", "jobs duplicated", "jobs refused", "jobs at the concurrency", "starts resumed", "starts of expired claims",
		"starts of running jobs", "jobs waiting for room", "jobs waiting for their key", "releases of a lease overtaken", "truncate", "kills", "freezes")
}

func TestSeedsForwards(t *testing.T) {
	runSeeds(t, Options{Workload: forwardWorkload}, 4,
		"forwards to plain", "forwards to delayed", "forwards to dedup", "forwards to delayed-dedup", "direct sends", "duplicates omitted",
		"uploads forwarded", "late forwards", "forwards from a leaf", "forwards from a successor", "forwards to a successor",
		"forwarders killed", "forwarders frozen", "doubled events", "drops counted", "compactions", "repeats in another window",
		"outcomes written with their append")
}

func TestSeedsNamedJobs(t *testing.T) {
	runSeeds(t, Options{Workload: namedWorkload, Steps: scenarioSteps}, 3,
		"jobs replaced", "jobs cancelled by name", "jobs cancelled by ID", "jobs promoted", "jobs edited", "jobs run at once", "kills", "freezes",
		"late requests", "replacements replayed", "cancellations too late", "removals of several jobs", "sends aborted", "retries of removed jobs")
}

func TestSeedsActivity(t *testing.T) {
	runSeeds(t, Options{Workload: activityWorkload}, 6,
		"writers killed before writing an entry", "writers killed after writing an entry", "leaders killed before writing an entry",
		"leaders killed after writing an entry", "leaders overtaken", "overlapping ticks", "unfinished ticks", "lost events", "freezes",
		"entries deleted", "entries postponed", "stalled writes", "appends while the index is throttled", "scans completed with work waiting",
		"delayed messages finished", "occurrences finished", "redrives finished", "seals completed", "seek")
}

func TestSeedsFanOuts(t *testing.T) {
	wanted := []string{
		"joins", "shared commits", "late shared commits", "shared commits from a successor", "shared commits of the largest size",
		"commits of a part of a batch", "changes of the members during a batch", "commits for members that were behind",
		"forwarders killed", "forwarders frozen", "uploads forwarded", "duplicates omitted", "rejoins during faults",
		"pending appends stored", "pending appends aborted", "pending appends with dedup IDs",
	}
	for _, cause := range leaveCauses() {
		wanted = append(wanted, "leaves: "+cause, "rejoins: "+cause)
	}
	runSeeds(t, Options{Workload: fanOutWorkload}, 4, wanted...)
}

// runSeeds simulates at least SPILLWAY_SIM_SEEDS runs from SPILLWAY_SIM_SEED, and more until each wanted event has
// occurred. By default it starts at base.Seed or 1, and seeds is the number of runs.
func runSeeds(t *testing.T, base Options, seeds uint64, wanted ...string) {
	t.Helper()
	first, minimum := envNumber(t, "SPILLWAY_SIM_SEED", max(base.Seed, 1)), envNumber(t, "SPILLWAY_SIM_SEEDS", seeds)
	base.Steps = int(envNumber(t, "SPILLWAY_SIM_STEPS", uint64(base.Steps)))
	counts := make(map[string]int)
	runs := uint64(0)
	for ; runs < minimum || len(missing(counts, wanted)) > 0; runs++ {
		if runs > minimum+100 {
			t.Fatalf("no run covered %q", missing(counts, wanted))
		}
		opts := base
		opts.Seed = first + runs
		if runs < max(3, seeds) || runs >= minimum { // runs with published times take several times as long
			opts.Times = TimesCoarse
		}
		res := simulate(t, opts)
		if res.Finding != nil {
			report(t, opts, res)
			return
		}
		if runs%10 == 0 {
			checkRepeatable(t, opts, res)
		}
		for what, n := range res.Counts {
			counts[what] += n
		}
	}
	t.Logf("%d runs: %v", runs, counts)
}
