package growth_test

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"text/tabwriter"
	"time"
)

// scenario is one kind of growth. It has a row in the table for each of its sizes.
type scenario struct {
	name  string
	sizes []int
	// small is the size of the default run; 0 if the scenario only checks times.
	small int
	run   func(fx *fixture, n int)
}

func scenarios() []scenario {
	return []scenario{
		{"failed, waiting for their retry", []int{2_050, 20_500, 1_000_000}, 3_000, failures},
		{"in flight by claims of 100, settled one by one", []int{17_000, 100_000}, 2_500, inFlight(100)},
		{"in flight by claims of 1, settled in random order", []int{1_000, 10_000, 100_000}, 2_500, inFlight(1)},
		{"behind one key in flight", []int{10_000, 100_000, 1_000_000}, 10_000, oneKey},
		{"workers that take one at a time", []int{1, 10, 100, 1_000}, 0, workers},
		{"consumers that wait", []int{500, 5_000}, 500, waiting},
		{"delayed one by one, due at once", []int{10_000, 100_000, 300_000}, 2_000, delayed},
		{"idempotent producers of a segment", []int{600, 6_000, 60_000}, 600, producers},
		{"subscriptions created at once", []int{64, 500}, 64, subscriptions},
		{"sealed segments", []int{5_000, 100_000}, 500, sealed},
		{"produce requests of 8 MB at once", []int{8, 32, 128}, 0, largeRequests},
	}
}

// TestGrowth runs each scenario. SPILLWAY_GROWTH=full runs all sizes.
func TestGrowth(t *testing.T) {
	full := os.Getenv("SPILLWAY_GROWTH") == "full"
	var table strings.Builder
	w := tabwriter.NewWriter(&table, 0, 0, 2, ' ', 0)
	_, _ = fmt.Fprintln(w, "scenario\tsize\ttime\tper second\tstore calls\twrite units\tread units\tresult")
	for _, s := range scenarios() {
		sizes := s.sizes
		switch {
		case full:
		case s.small == 0:
			continue
		default:
			sizes = []int{s.small}
		}
		for _, n := range sizes {
			t.Run(fmt.Sprintf("%s/%d", s.name, n), func(t *testing.T) {
				fx := newFixture(t, full)
				s.run(fx, n)
				result := "ok"
				if fx.failure != "" {
					result = fx.failure
					t.Error(result)
				}
				_, _ = fmt.Fprintf(w, "%s\t%d\t%v\t%.0f\t%d\t%d\t%d\t%s\n", s.name, n, fx.took.Round(time.Millisecond),
					float64(fx.count)/max(fx.took.Seconds(), 1e-9), fx.probe.Calls, fx.probe.WriteUnits, fx.probe.ReadUnits, result)
			})
		}
	}
	_ = w.Flush() // writes to a strings.Builder cannot fail
	t.Logf("\n%s", table.String())
}
