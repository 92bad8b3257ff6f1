package floodsearch_test

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"
	"testing"

	"github.com/spillway-mq/spillway/functions/lambdasim"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

const command = "go run ./tools/flood "

func TestSearch(t *testing.T) {
	n, first := seed.Value(t), envInt(t, "SPILLWAY_SEARCH_FIRST", 0)
	for i := range envInt(t, "SPILLWAY_SEARCH_LOADS", 1) {
		index := first + i
		t.Run(strconv.Itoa(index), func(t *testing.T) {
			t.Logf("make flood-search SEARCH_SEED=%d SEARCH_FIRST=%d SEARCH_LOADS=1", n, index)
			err := examine(generate(t, n, index), func(s scenario) *lambdasim.Result {
				t.Log(command + s.flags()) // first, because the run may hang or end the test
				r := lambdasim.Run(t, parse(t, s.flags()))
				t.Logf("%.0f of %.0f jobs a second; ended after %v; at a limit of AWS: %t", throughput(r), allowedRate(r.Load), r.Elapsed(), metAWSLimit(r))
				return r
			})
			if err != nil {
				t.Error(err)
			}
		})
	}
}

// examine runs a load and its doubled variants. It returns the checks that failed twice for the first variant that has any,
// and stops there, because collapses are the most expensive runs.
func examine(s scenario, simulate func(scenario) *lambdasim.Result) error {
	base := simulate(s)
	for _, variant := range []scenario{s, s.withDoubledWorkers(), s.withDoubledLoad()} {
		r := base
		if variant != s {
			r = simulate(variant)
		}
		failed := runChecks(base, r)
		maps.DeleteFunc(failed, func(_ string, err error) bool { return err == nil })
		if len(failed) == 0 {
			continue
		}
		commands := command + variant.repetition().flags()
		if failed["scaling"] != nil {
			base = simulate(s.repetition()) // its first run may have been the outlier
			commands += "\ncompared with: " + command + s.repetition().flags()
		}
		r = simulate(variant.repetition())
		repeated := runChecks(base, r)
		var confirmed []error
		for _, name := range slices.Sorted(maps.Keys(failed)) {
			if err := repeated[name]; err != nil {
				confirmed = append(confirmed, fmt.Errorf("%s check failed twice: %w", name, err))
			}
		}
		if len(confirmed) > 0 {
			return fmt.Errorf("%w\n%s\n%s", errors.Join(confirmed...), commands, r.Summary())
		}
		if variant == s {
			base = r // a slow outlier would weaken the comparisons
		}
	}
	return nil
}

func envInt(t *testing.T, name string, fallback int) int {
	t.Helper()
	text := os.Getenv(name)
	if text == "" {
		return fallback
	}
	n, err := strconv.Atoi(text)
	if err != nil || n < 0 {
		t.Fatalf("%s must be a non-negative integer, not %q", name, text)
	}
	return n
}
