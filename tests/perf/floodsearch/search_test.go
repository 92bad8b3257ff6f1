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

func TestSearch(t *testing.T) {
	n, first := seed.Value(t), envInt(t, "SPILLWAY_SEARCH_FIRST", 0)
	for i := range envInt(t, "SPILLWAY_SEARCH_LOADS", 1) {
		index := first + i
		t.Run(strconv.Itoa(index), func(t *testing.T) {
			t.Logf("make test SUITE=flood-search SEARCH_SEED=%d SEARCH_FIRST=%d SEARCH_LOADS=1", n, index)
			err := examine(generate(t, n, index), func(s scenario) *lambdasim.Result {
				t.Log(s.command()) // first, because the run may hang or end the test
				r := lambdasim.Run(t, parse(t, s.flags()))
				t.Logf("%.1f of %.1f jobs a second at $%.2f a million; ended after %v and %d table requests; at a limit of AWS: %t",
					throughput(r), allowedRate(r.Load), r.MarginalPrice(), r.Elapsed(), r.Table.Requests, metAWSLimit(r))
				return r
			})
			if err != nil {
				t.Error(err)
			}
		})
	}
}

// examine runs a load and its doubled variants. It returns the checks that failed twice for the first variant that has any,
// and stops there, because collapses are the most expensive runs. A broken guarantee counts at once, in any run.
func examine(s scenario, simulate func(scenario) *lambdasim.Result) error {
	var broken error
	run := func(s scenario) *lambdasim.Result {
		r := simulate(s)
		if err := checkGuarantees(r); err != nil && broken == nil {
			broken = fmt.Errorf("%w\n%s\n%s", err, s.command(), r.Summary())
		}
		return r
	}
	ref := references{base: run(s)}
	if s.plain() != s {
		ref.plain = run(s.plain())
	}
	for _, variant := range []scenario{s, s.withDoubledWorkers(), s.withDoubledLoad()} {
		if broken != nil {
			break
		}
		r := ref.base
		if variant != s {
			r = run(variant)
		}
		failed := runChecks(ref, r)
		maps.DeleteFunc(failed, func(_ string, err error) bool { return err == nil })
		if len(failed) == 0 {
			continue
		}
		commands := variant.repetition().command()
		if failed["scaling"] != nil {
			ref.base = run(s.repetition()) // its first run may have been the outlier
			commands += "\ncompared with: " + s.repetition().command()
		}
		exact := ref
		if failed["price"] != nil {
			exact.plain = run(variant.repetition().plain()) // doubling may have raised that price too
			commands += "\nprice compared with: " + variant.repetition().plain().command()
		}
		r = run(variant.repetition())
		repeated := runChecks(exact, r)
		var confirmed []error
		for _, name := range slices.Sorted(maps.Keys(failed)) {
			if err := repeated[name]; err != nil {
				confirmed = append(confirmed, fmt.Errorf("%s check failed twice: %w", name, err))
			}
		}
		if len(confirmed) > 0 {
			return errors.Join(broken, fmt.Errorf("%w\n%s\n%s", errors.Join(confirmed...), commands, r.Summary()))
		}
		if variant == s {
			ref.base = r // a slow outlier would weaken the comparisons
		}
	}
	return broken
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
