package latency_test

import (
	"flag"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/storetimes"
)

var update = flag.Bool("update", false, "write the table of docs/internals/performance.md")

// whole makes the study once for all tests of a run.
var whole struct {
	once  sync.Once
	study []load
}

func theStudy(t *testing.T) []load {
	whole.once.Do(func() { whole.study = newStudy(t) })
	if whole.study == nil {
		t.Fatal("the study was not made")
	}
	return whole.study
}

// TestNothingBesideTheStores: a produce call takes the time of its put and its head update, one after the
// other, and nothing else, unless it rolls.
func TestNothingBesideTheStores(t *testing.T) {
	s := theStudy(t)
	table := storetimes.DynamoDB()
	commit := table.Write.Curve()
	sumOf := func(put storetimes.Curve) time.Duration {
		const draws = 20_000
		from, sums := rng(), make([]time.Duration, draws)
		for i := range sums {
			sums[i] = put.Draw(from) + commit.Draw(from)
		}
		slices.Sort(sums)
		return sums[draws/2]
	}
	near := func(what string, got, want time.Duration) {
		if d := (got - want).Abs(); d > want/50 {
			t.Errorf("%s: the median is %v, that of put and update %v", what, got, want)
		}
	}
	near("inline", s[small].unrolled.at(0.5), sumOf(commit))
	for _, l := range s[slowS3 : express+1] {
		near(l.name, l.unrolled.at(0.5), sumOf(l.bodies.Put.Curve()))
	}
}

// TestRolls: one call in 32 meets a roll; the last call begins one that none meets.
func TestRolls(t *testing.T) {
	one := theStudy(t)[small]
	if got := len(one.acknowledged) - len(one.unrolled); got != calls/queue.RollRefs {
		t.Errorf("%d of %d calls rolled", got, calls)
	}
}

// TestNothingIsLost: every call is acknowledged, none throttled, and what had a consumer was received.
func TestNothingIsLost(t *testing.T) {
	for _, l := range theStudy(t) {
		if len(l.acknowledged) != l.calls || l.throttles > 0 {
			t.Errorf("%s: %d of %d calls acknowledged, %d requests throttled", l.name, len(l.acknowledged), l.calls, l.throttles)
		}
		if l.who != nobody && len(l.received) != l.calls {
			t.Errorf("%s: %d of %d calls received", l.name, len(l.received), l.calls)
		}
	}
}

// TestThrottling: a load that one segment does not carry is refused.
func TestThrottling(t *testing.T) {
	const tooMuch = 3000
	out := simulate(t, scenario{batch: 1, rate: tooMuch, calls: 2 * tooMuch, refused: true})
	if out.throttles == 0 || len(out.acknowledged) == 0 || len(out.acknowledged) == 2*tooMuch {
		t.Errorf("of %d calls in two seconds %d were acknowledged, %d requests throttled", 2*tooMuch, len(out.acknowledged), out.throttles)
	}
}

// TestSameEachTime: equal scenarios give equal durations.
func TestSameEachTime(t *testing.T) {
	for _, s := range []scenario{
		{batch: 1, rate: 100, calls: 1000},
		{batch: 10, bodies: storetimes.S3Express(), rate: 20, calls: 500, who: within},
		{batch: 10, bodies: storetimes.S3Express(), rate: 20, calls: 500, who: apart},
	} {
		a, b := simulate(t, s), simulate(t, s)
		if !slices.Equal(a.acknowledged, b.acknowledged) || !slices.Equal(a.received, b.received) {
			t.Errorf("two runs of %+v differ", s)
		}
	}
}
