package sim

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func simulate(t *testing.T, opts Options) (res *Result) {
	t.Helper()
	// With one processor, goroutine IDs increase in the order in which the goroutines were started.
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	faketime.Test(t, func(*testing.T) { res = Run(opts) })
	return res.CheckHistory()
}

func envNumber(t *testing.T, name string, byDefault uint64) uint64 {
	t.Helper()
	text := os.Getenv(name)
	if text == "" {
		return byDefault
	}
	n, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		t.Fatalf("%s: %v", name, err)
	}
	return n
}

// report fails the test with everything needed to understand and reproduce a finding.
func report(t *testing.T, opts Options, res *Result) {
	t.Helper()
	small, shrunk := Shrink(opts, res, func(o Options) *Result { return simulate(t, o) }, 20*time.Second)
	h := shrunk.History
	t.Logf("the last lines of a shrunk run (without %v, skipping %d of %d faults):\n%s",
		small.Without, len(small.Skip), shrunk.Faults, strings.Join(h[max(0, len(h)-100):], "\n"))
	t.Logf("shrunk: %s", shrunk.Finding)
	if dir := os.Getenv("SPILLWAY_SIM_OUT"); dir != "" {
		file := filepath.Join(dir, fmt.Sprintf("seed-%d.txt", opts.Seed))
		text := fmt.Sprintf("%s\n\nshrunk, without %q, skipping %v:\n%s", res.Text(), small.Without, small.Skip, shrunk.Text())
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Error(err)
		}
		t.Logf("both histories are in %s", file)
	}
	t.Errorf("seed %d, %s times: %s\nrepeat: go run ./cmd/spillway-sim --seed %d --steps %d --times %s --streams=%v --workload=%s --often=%s",
		opts.Seed, res.Times, res.Finding, opts.Seed, opts.Steps, res.Times, opts.Streams, opts.Workload, strings.Join(opts.Often, ","))
}

// TestSeed simulates the single run that SPILLWAY_SIM_SEED and SPILLWAY_SIM_STEPS select. If it fails, the histories
// are written to the directory SPILLWAY_SIM_OUT.
func TestSeed(t *testing.T) {
	opts := Options{Seed: envNumber(t, "SPILLWAY_SIM_SEED", 1), Steps: int(envNumber(t, "SPILLWAY_SIM_STEPS", 0))}
	res := simulate(t, opts)
	t.Log(res.Counts)
	if res.Finding != nil {
		report(t, opts, res)
	}
}

// TestSeedsQueues simulates one seed of each profile, or SPILLWAY_SIM_SEEDS seeds from SPILLWAY_SIM_SEED. `make test SUITE=sim` runs
// all tests whose names begin with TestSeeds on fresh seeds, so each of them must honor these two variables.
func TestSeedsQueues(t *testing.T) {
	simulateQueues(t, seedRange(envNumber(t, "SPILLWAY_SIM_SEED", 1), envNumber(t, "SPILLWAY_SIM_SEEDS", profilePeriod)))
}

// TestMoreQueueSeeds_Slow simulates the fixed seeds that follow those of TestSeedsQueues. They include runs with paid requests.
func TestMoreQueueSeeds_Slow(t *testing.T) {
	simulateQueues(t, seedRange(profilePeriod+1, 14))
}

// seedRange returns n consecutive seeds.
func seedRange(first, n uint64) (seeds []uint64) {
	for i := range n {
		seeds = append(seeds, first+i)
	}
	return seeds
}

func simulateQueues(t *testing.T, seeds []uint64) {
	t.Helper()
	counts := make(map[string]int)
	failed := make(map[string][]uint64)
	for _, seed := range seeds {
		opts := Options{Seed: seed, Steps: int(envNumber(t, "SPILLWAY_SIM_STEPS", 0))}
		res := simulate(t, opts)
		for k, n := range res.Counts {
			counts[k] += n
		}
		if res.Finding == nil {
			continue
		}
		if rule := res.Finding.Rule; failed[rule] == nil {
			report(t, opts, res)
		}
		failed[res.Finding.Rule] = append(failed[res.Finding.Rule], seed)
	}
	for rule, list := range failed {
		t.Errorf("%s: seeds %v", rule, list)
	}
	t.Logf("%d runs: %v", len(seeds), counts)
}

// TestSameSeedSameHistory checks that a run depends only on its options.
func TestSameSeedSameHistory(t *testing.T) {
	n := envNumber(t, "SPILLWAY_SIM_SEEDS", 5)
	for run := range n + (n+2)/3 {
		seed := n - run%n // the last runs repeat a third of the seeds with the streams workload
		opts := Options{Seed: seed, Streams: run >= n}
		a := simulate(t, opts)
		checkRepeatable(t, opts, a)
		if a.Counts["random draws outside any op"] > 0 {
			t.Errorf("seed %d: %v", seed, a.Counts)
		}
	}
}

// checkRepeatable simulates a run again, and reports the first line at which its history differs from that of first.
func checkRepeatable(t *testing.T, opts Options, first *Result) {
	t.Helper()
	a, b := first.History, simulate(t, opts).History
	if slices.Equal(a, b) {
		return
	}
	i := 0
	for i < min(len(a), len(b)) && a[i] == b[i] {
		i++
	}
	t.Errorf("seed %d produced two different histories. After\n%s\nthe first continues with\n%s\nand the second with\n%s", opts.Seed,
		strings.Join(a[max(0, i-30):i], "\n"), strings.Join(a[i:min(len(a), i+3)], "\n"), strings.Join(b[i:min(len(b), i+3)], "\n"))
}

// seed returns the seed for an attempt to detect the mutation. All attempts share the theme or profile of the first,
// which keeps the search short after a change to the store calls has given every seed a different run.
func (m *Mutation) seed(attempt uint64) uint64 {
	if m.Streams {
		return m.From + attempt*uint64(len(streamThemes()))
	}
	return max(1, m.From) + attempt*profilePeriod
}

// TestMutations checks that the simulator detects each mutation whose name contains SPILLWAY_SIM_MUTATION. If
// SPILLWAY_SIM_UPDATE is set, the test records the seeds that it found in mutation_seeds.txt.
func TestMutations(t *testing.T) {
	findMutations(t, os.Getenv("SPILLWAY_SIM_UPDATE") != "")
}

// TestMutationsAgainstBaselines_Slow also checks that each run that detects a mutation passes without it.
func TestMutationsAgainstBaselines_Slow(t *testing.T) {
	findMutations(t, true)
}

// findMutations searches for a run that detects each mutation. With checkBaselines, a finding counts only if the same run
// passes without the mutation. That takes most of the time, because a run that passes does not end early.
func findMutations(t *testing.T, checkBaselines bool) {
	t.Helper()
	const attempts = 300
	var table strings.Builder
	baseline := make(map[string]*Finding)
	seeds := make(map[string]uint64)
	for _, m := range Mutations() {
		seeds[m.Name] = m.From
		if !strings.Contains(m.Name, os.Getenv("SPILLWAY_SIM_MUTATION")) {
			continue
		}
		found := false
		for attempt := uint64(0); attempt < attempts && !found; attempt++ {
			seed := m.seed(attempt)
			opts := Options{Seed: seed, Streams: m.Streams, Workload: m.Workload, Often: m.Often, Times: TimesCoarse, Mutation: &m}
			res, key := simulate(t, opts), fmt.Sprint(seed, m.Streams, m.Workload, m.Often)
			if res.Finding == nil || m.Rule != "" && res.Finding.Rule != m.Rule {
				continue
			}
			if _, known := baseline[key]; checkBaselines && !known {
				opts.Mutation = nil
				baseline[key] = simulate(t, opts).Finding
			}
			if f := baseline[key]; f != nil {
				t.Errorf("%s: seed %d also fails without the mutation: %s", m.Name, seed, f)
			} else {
				found, seeds[m.Name] = true, seed
				fmt.Fprintf(&table, "%-56s run %2d, step %4d: %s\n", m.Name, seed, res.Finding.Step, res.Finding.Rule)
			}
		}
		if !found {
			fmt.Fprintf(&table, "%-56s NOT FOUND in %d runs\n", m.Name, attempts)
			t.Errorf("not found: %s", m.Name)
		}
	}
	t.Logf("mutations:\n%s", table.String())
	if os.Getenv("SPILLWAY_SIM_UPDATE") != "" {
		writeMutationSeeds(t, seeds)
	}
}

func writeMutationSeeds(t *testing.T, seeds map[string]uint64) {
	t.Helper()
	var text []byte
	for _, name := range sortedKeys(seeds) {
		text = fmt.Appendf(text, "%d %s\n", seeds[name], name)
	}
	if err := os.WriteFile("mutation_seeds.txt", text, 0o600); err != nil {
		t.Error(err)
	}
}

// TestRetentionOfUnmergedPages checks that the runs with retention reach the way in which a compactor deletes pages
// where requests are paid.
func TestRetentionOfUnmergedPages(t *testing.T) {
	for seed := uint64(11); seed < 20*profilePeriod; seed += profilePeriod {
		opts := Options{Seed: seed}
		res := simulate(t, opts)
		if res.Finding != nil {
			report(t, opts, res)
			return
		}
		if res.Counts["pages deleted under an intent record"] > 0 {
			return
		}
	}
	t.Error("no run deleted a page under an intent record")
}
