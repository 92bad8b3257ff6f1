package cost_test

import (
	"math"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/cost"
	"github.com/spillway-mq/spillway/internal/aws/preset"
)

func withinOnePercent(t *testing.T, what string, got, want float64) {
	t.Helper()
	if !(math.Abs(got-want) <= 0.01*want) { // also rejects NaN
		t.Errorf("%s: %.4g, want %.4g", what, got, want)
	}
}

// listUpdates is a month of updating the list of consumers: a read and a write every five minutes, with their time at 256 MiB.
const listUpdates = secondsPerMonth / 300 * ((0.125+0.625)/1e6 + (0.005+0.0076)*0.25*0.0000133334)

func TestIdleWorkerMatchesHandCalculation(t *testing.T) {
	w := lean(100, 1000)
	waiting := estimator.Waiting(t, w)
	p := waiting.Prices
	near(t, "a second at 256 MiB", p.Seconds, 0.25*0.0000133334)
	near(t, "a short poll every 5 s", waiting.IdleWorker, listUpdates+secondsPerMonth/5*p.EmptyClaims)
	if waiting.IdleWorker > 0.60 {
		t.Errorf("an idle worker costs $%.2f a month, want at most 0.60", waiting.IdleWorker)
	}

	w.Segments = 3
	near(t, "two more heads and cursors", estimator.Waiting(t, w).IdleWorker, listUpdates+secondsPerMonth/5*(p.EmptyClaims+4*0.125/1e6))
	w.Segments, w.Stack.PollPause = 1, time.Minute
	near(t, "the longest pause", estimator.Waiting(t, w).IdleWorker, listUpdates+secondsPerMonth/60*p.EmptyClaims)
	// A long poll sleeps for 0.1, 0.2 and 0.4 s, and then for 0.5 s at a time.
	w.Stack.PollPause = 0
	near(t, "long polls of 5 s", estimator.Waiting(t, w).IdleWorker, listUpdates+secondsPerMonth/5*(p.EmptyClaims+5*p.Seconds+12*p.Checks))
	w.API, w.Stack.PollPause = cost.SQS, time.Minute
	near(t, "SQS clients ignore the pause", estimator.Waiting(t, w).IdleWorker, listUpdates+secondsPerMonth/20*(p.EmptyClaims+20*p.Seconds+42*p.Checks))
}

func TestWaitingBetweenBatchesMatchesHandCalculation(t *testing.T) {
	w := lean(100, 1000)
	one := estimator.Waiting(t, w)
	p := one.Prices
	// With a batch a second, the worker sleeps for 0.94 s on average: three times in 0.7 s, or four times in 1.2 s.
	const sleeps = 3 + (0.94-0.7)/0.5
	withinOnePercent(t, "one worker", one.Monthly, secondsPerMonth*(0.94*p.Seconds+(sleeps+1)*p.Checks+p.AckWrites))

	w.Groups = 3
	near(t, "three subscriptions", estimator.Waiting(t, w).Monthly, 3*one.Monthly)
	w.Groups, w.Workers, w.Rate = 1, 10, 0.001
	const secondWriteUnit = secondsPerMonth / 300 * 0.625 / 1e6 // a list of ten consumers exceeds 1 KB
	withinOnePercent(t, "ten workers with a batch a day", estimator.Waiting(t, w).Monthly, 10*(one.IdleWorker+secondWriteUnit))
	w.Workers, w.Rate = 1, 1e7
	near(t, "a worker that always finds messages", estimator.Waiting(t, w).Monthly, listUpdates)
	w.Workers, w.Rate = 0, 100
	near(t, "no workers", estimator.Waiting(t, w).Monthly, 0)
}

func TestWorkerUsesLongPollsUntilThePauseApplies(t *testing.T) {
	w := withPreset(lean(1, 1000), preset.Standard)
	w.Stack.PollPauseAfter = time.Minute
	always := w
	always.Stack.PollPause = 0
	monthly := func(w cost.Workload, gap float64) float64 {
		w.Rate = 1 / gap
		return estimator.Waiting(t, w).Monthly
	}
	near(t, "a message every 50 s", monthly(w, 50), monthly(always, 50))
	// Each message adds a minute of long polls, and five short polls while the pause grows.
	idle, waiting := estimator.Waiting(t, w), estimator.Waiting(t, always).IdleWorker
	for _, gap := range []float64{150, 600, 3600} {
		want := idle.IdleWorker + (waiting-idle.IdleWorker)*60/gap + secondsPerMonth/gap*5*idle.Prices.EmptyClaims
		if got := monthly(w, gap); math.Abs(got-want) > 0.03*want {
			t.Errorf("a message every %g s: %.3f, want %.3f", gap, got, want)
		}
	}
}

func TestSQSWorkersPayForEmptyPolls(t *testing.T) {
	w := lean(1, 1000)
	w.Rate, w.Workers, w.Groups = 0.01, 3, 2
	// In the 100 s of a message, the workers of each queue make 15 polls, of which one returns it.
	near(t, "SQS", cost.Rivals(w)[0].PerMillion, 2*(3+14)*0.40)
}

func TestClaimsTakeWhatHasArrived(t *testing.T) {
	for name, c := range map[string]struct {
		batch, claim int
		rate, want   float64
	}{
		"the messages of 60 ms": {batch: 1, rate: 100, want: 6},
		"one batch":             {batch: 100, rate: 100, want: 100},
		"at most 1,000":         {batch: 2000, rate: 1e6, want: 1000},
		"a fixed size":          {batch: 100, claim: 50, rate: 1e6, want: 50},
	} {
		t.Run(name, func(t *testing.T) {
			w := lean(c.batch, 1000)
			w.Claim, w.Rate = c.claim, c.rate
			u := bill(t, w).Usage
			claims := u.Consume.Calls - 1 // the last acks have a request of their own
			withinOnePercent(t, "messages per claim", float64(u.Messages)/float64(claims), c.want)
		})
	}
}
