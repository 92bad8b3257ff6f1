package sim

import (
	"math"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/tests/support/storetimes"
)

// TestTimesBySeed checks that seeds select coarse times and the published times of each storage class,
// deterministically.
func TestTimesBySeed(t *testing.T) {
	texts := make(map[string]int)
	for seed := range uint64(100) {
		opts := Options{Seed: seed}
		one := newTiming(&opts)
		if again := newTiming(&opts); again.text != one.text || again.kind() != one.kind() {
			t.Errorf("seed %d selected two different latency models", seed)
		}
		texts[one.text]++
		opts.Times = TimesCoarse
		if newTiming(&opts).published() {
			t.Errorf("seed %d: TimesCoarse selected published times", seed)
		}
		opts.Times = TimesPublished
		if !newTiming(&opts).published() {
			t.Errorf("seed %d: TimesPublished selected coarse times", seed)
		}
	}
	if len(texts) != 4 || texts["coarse times"] < 50 || texts["coarse times"] > 80 {
		t.Errorf("models of 100 seeds = %v, want 4 models and 50 to 80 coarse runs", texts)
	}
}

// TestPublishedTimes checks that fault-free requests follow the published latency distributions.
func TestPublishedTimes(t *testing.T) {
	took := make(map[string][]time.Duration)
	for seed := range uint64(8) {
		opts := Options{Seed: seed + 1, Times: TimesPublished}
		res := simulate(t, opts)
		if res.Times != TimesPublished {
			t.Fatalf("seed %d has %s times", opts.Seed, res.Times)
		}
		if res.Finding != nil {
			report(t, opts, res)
		}
		for kind, list := range res.Latencies {
			took[kind] = append(took[kind], list...)
		}
	}
	table := storetimes.DynamoDB()
	for kind, f := range map[storetimes.Kind]storetimes.Figure{
		storetimes.Read: table.Read, storetimes.Write: table.Write, storetimes.Many: table.Many, storetimes.Transact: table.Transact,
	} {
		list := took[kind.String()]
		slices.Sort(list)
		if len(list) < 300 {
			t.Fatalf("%s: got %d requests, want at least 300", kind, len(list))
		}
		curve := f.Curve()
		for _, p := range []float64{0.5, 0.9, 0.99} {
			// The number of requests above the percentile must match it, within statistical noise.
			at, _ := slices.BinarySearch(list, curve.At(p))
			longer, want := float64(len(list)-at), (1-p)*float64(len(list))
			if chance := 4 * math.Sqrt(want); math.Abs(longer-want) > chance {
				t.Errorf("%s: %v of %d requests take longer than the published p%v, %v; want %.0f", kind, longer, len(list), 100*p, curve.At(p), want)
			}
		}
	}
}
