package storetimes_test

import (
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/storetimes"
)

func within(t *testing.T, what string, got, want time.Duration, share float64) {
	t.Helper()
	if d := math.Abs(float64(got-want)) / float64(want); d > share {
		t.Errorf("%s: %v, want %v", what, got, want)
	}
}

func allFigures() []storetimes.Figure {
	table := storetimes.DynamoDB()
	out := []storetimes.Figure{table.Read, table.Many, table.Write, table.Transact, table.TransactMany}
	for _, b := range []storetimes.BucketFigures{storetimes.S3Standard(), storetimes.S3StandardFast(), storetimes.S3Express()} {
		out = append(out, b.Get, b.Put)
	}
	return out
}

// TestCurveMatchesPublishedPercentiles checks that a curve and samples from it match the published percentiles.
func TestCurveMatchesPublishedPercentiles(t *testing.T) {
	for _, f := range allFigures() {
		c := f.Curve()
		const draws = 200_000
		rng := rand.New(seed.Source(t))
		drawn := make([]time.Duration, draws)
		for i := range drawn {
			drawn[i] = c.Draw(rng)
		}
		slices.Sort(drawn)
		for at, want := range map[float64]float64{0.5: f.P50, 0.9: f.P90, 0.95: f.P95, 0.99: f.P99, 0.999: f.P999} {
			if want == 0 {
				continue
			}
			name, d := f.Service, time.Duration(want*float64(time.Millisecond))
			within(t, name, c.At(at), d, 1e-6)
			// The number of samples below a percentile is binomial. It is off by six standard deviations for fewer than one
			// seed in a hundred million.
			below, _ := slices.BinarySearch(drawn, d)
			if deviation := math.Sqrt(draws * at * (1 - at)); math.Abs(float64(below)-at*draws) > 6*deviation {
				t.Errorf("%s: %d of %d samples are below %v, want a share of %v", name, below, draws, d, at)
			}
		}
		if minimum := time.Duration(f.Least * float64(time.Millisecond)); drawn[0] < minimum {
			t.Errorf("%+v: sampled %v, want at least %v", f, drawn[0], minimum)
		}
	}
}

// TestPercentilesIncrease checks that higher percentiles have longer durations.
func TestPercentilesIncrease(t *testing.T) {
	for _, f := range allFigures() {
		last := f.Least
		for _, ms := range []float64{f.P50, f.P90, f.P95, f.P99, f.P999} {
			if ms != 0 && ms <= last {
				t.Errorf("%+v: %v ms follows %v ms, want increasing percentiles", f, ms, last)
			}
			last = max(last, ms)
		}
	}
}

func TestCurveIsBounded(t *testing.T) {
	c := storetimes.Through(4*time.Millisecond,
		storetimes.Point{At: 0.5, Took: 5 * time.Millisecond}, storetimes.Point{At: 0.99, Took: 50 * time.Millisecond})
	if got := c.At(1e-9); got != 4*time.Millisecond {
		t.Errorf("lower bound = %v, want 4ms", got)
	}
	if got := c.At(1 - 1e-12); got != 250*time.Millisecond {
		t.Errorf("upper bound = %v, want 250ms", got)
	}
	within(t, "p90, between the two", c.At(0.9), 17_800*time.Microsecond, 0.01)
	var none storetimes.Curve
	if got := none.At(0.99); got != 0 {
		t.Errorf("zero Curve = %v, want 0", got)
	}
}
