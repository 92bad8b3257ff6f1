package sim

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/tests/support/history"
)

// visualizationDir receives the visualizations of illegal histories.
var visualizationDir = filepath.Join("..", "..", "out", "histories") //checks:state it is never changed

// recordAndCheck executes a recorded run and checks its history.
func recordAndCheck(t *testing.T, opts Options) (*Result, *history.Report) {
	t.Helper()
	opts.Record = true
	res := simulate(t, opts)
	o := historyOptions(opts)
	if opts.Mutation == nil {
		o.Dir, o.Label = visualizationDir, fmt.Sprintf("sim-%d", opts.Seed)
	}
	rep, err := history.Check(res.Recorded, o)
	if err != nil {
		t.Fatal(err)
	}
	return res, rep
}

// TestSeedsHistories checks the recorded histories of fixed seeds, or of SPILLWAY_HISTORY_SEEDS or SPILLWAY_SIM_SEEDS seeds
// from SPILLWAY_SIM_SEED, against the models of tests/support/history.
func TestSeedsHistories(t *testing.T) {
	n := envNumber(t, "SPILLWAY_HISTORY_SEEDS", envNumber(t, "SPILLWAY_SIM_SEEDS", 6))
	seeds := seedRange(envNumber(t, "SPILLWAY_SIM_SEED", 101), n)
	if os.Getenv("SPILLWAY_SIM_SEED") == "" {
		// These seeds use retention. In the second, retention empties a segment before the final read.
		seeds = append(seeds, 107, 1797949123147)
	}
	all := history.Report{Parts: make(map[string]int), Operations: make(map[string]int)}
	for _, seed := range seeds {
		res, rep := recordAndCheck(t, Options{Seed: seed, Steps: int(envNumber(t, "SPILLWAY_SIM_STEPS", 0))})
		repeat := fmt.Sprintf("repeat: SPILLWAY_HISTORY_SEEDS=1 SPILLWAY_SIM_SEED=%d go test ./tests/sim -run TestSeedsHistories", seed)
		if res.Finding != nil {
			t.Errorf("seed %d: %s\n%s", seed, res.Finding, repeat)
		}
		for _, v := range rep.Violations {
			t.Errorf("seed %d: %s%s", seed, v, repeat)
		}
		all.Slowest = max(all.Slowest, rep.Slowest)
		for model, n := range rep.Parts {
			all.Parts[model] += n
			all.Operations[model] += rep.Operations[model]
		}
	}
	t.Logf("%d runs: %s", len(seeds), &all)
	for _, model := range []string{"log", "cursor", "lease", "name"} {
		if all.Operations[model] == 0 {
			t.Errorf("nothing was recorded for the model %s", model)
		}
	}
}

// TestSameSeedSameRecording checks that the options also determine what clients observe.
func TestSameSeedSameRecording(t *testing.T) {
	text := func(h *history.History) string {
		var b strings.Builder
		for _, p := range h.Produces {
			fmt.Fprintf(&b, "%+v\n", *p)
		}
		for _, c := range h.Claims {
			fmt.Fprintf(&b, "%+v\n", *c)
		}
		for _, n := range h.Names {
			fmt.Fprintf(&b, "%+v\n", *n)
		}
		for _, l := range h.Leases {
			fmt.Fprintf(&b, "%+v\n", *l)
		}
		return b.String()
	}
	a := simulate(t, Options{Seed: 3, Record: true})
	b := simulate(t, Options{Seed: 3, Record: true})
	if len(a.Recorded.Claims) == 0 || len(a.Recorded.Leases) == 0 {
		t.Fatal("nothing was recorded")
	}
	one, two := strings.Split(text(a.Recorded), "\n"), strings.Split(text(b.Recorded), "\n")
	for i := range one {
		if i >= len(two) || one[i] != two[i] {
			t.Fatalf("two runs of the same seed recorded different operations:\n%s\n%s", one[i], two[min(i, len(two)-1)])
		}
	}
}

// unfencedLeases lets a lease be acquired and renewed regardless of its stored state.
var unfencedLeases = mutateOps("leases are overwritten", func(p meta.Put, _ *rand.Rand) meta.Op { //checks:state it is never changed
	if p.Record.Kind() == meta.KindLease {
		p.If = meta.Any()
	}
	return p
})

// keptSubscriptions reports success for some subscription deletions without executing them.
var keptSubscriptions = mutateOps("subscription deletions report success but are not stored", func(d meta.Delete, rng *rand.Rand) meta.Op { //checks:state it is never changed
	if d.Kind == meta.KindSubscription && rng.IntN(3) == 0 {
		return nil
	}
	return d
})

// TestHistoriesShowMutations_Slow checks that the clients' history alone reveals these mutations, with the simulator's
// own model disabled. The same seed must pass without the mutation.
func TestHistoriesShowMutations_Slow(t *testing.T) {
	const attempts = 60
	byName := map[string]Mutation{unfencedLeases.Name: unfencedLeases, keptSubscriptions.Name: keptSubscriptions}
	for _, m := range Mutations() {
		byName[m.Name] = m
	}
	var table strings.Builder
	for _, c := range []struct {
		name, model string
		// from is the seed that last detected the mutation.
		from uint64
	}{
		{"append is acknowledged before it is durable", "log", 1},
		{"append is doubled", "log", 1},
		{"append does not put its payload", "log", 1},
		{"append ignores the producer's sequence, and the tail", "log", 2},
		{"reads of heads are stale", "log", 3},
		{"objects are lost", "log", 2},
		{"merged pages lose a ref's offset", "log", 7},
		{"promotion leaves the entry", "log", 17},
		{"single puts are repeated", "log", 71},
		{"attempts are overwritten", "log", 45},
		{"claims ignore the next offset", "cursor", 28},
		{"claims take messages of other claims", "cursor", 3},
		{"releases do not count the delivery", "cursor", 7},
		{"acks report success but are not stored", "cursor", 4},
		{"clocks run ahead", "cursor", 12},
		{"transactions are torn", "name", 24},
		{keptSubscriptions.Name, "name", 12},
		{unfencedLeases.Name, "lease", 51},
	} {
		m, known := byName[c.name]
		if !known {
			t.Errorf("there is no mutation %q", c.name)
			continue
		}
		found := false
		for seed := c.from; seed < c.from+attempts && !found; seed++ {
			_, rep := recordAndCheck(t, Options{Seed: seed, Times: TimesCoarse, Mutation: &m, IgnoreModel: true})
			i := slices.IndexFunc(rep.Violations, func(v *history.Violation) bool { return v.Model == c.model })
			if i < 0 {
				continue
			}
			found = true
			fmt.Fprintf(&table, "%-55s seed %2d: %s, %s\n", c.name, seed, c.model, rep.Violations[i].Part)
			if _, baseline := recordAndCheck(t, Options{Seed: seed, Times: TimesCoarse}); len(baseline.Violations) > 0 {
				t.Errorf("%s: seed %d also fails without the mutation: %s", c.name, seed, baseline.Violations[0])
			}
		}
		if !found {
			t.Errorf("not found by the model %s in %d runs: %s", c.model, attempts, c.name)
		}
	}
	t.Logf("mutations that histories show:\n%s", table.String())
}
