package tenants

import (
	"math"
	"testing"
	"time"
)

func TestIdealSystemReachesTheIdeal(t *testing.T) {
	busy := Load{Tenants: 20, Spread: Even, Jobs: 2000, Work: 100 * time.Millisecond, Workers: 1, Handlers: 200, Limit: 2, Cap: time.Minute}
	capped, ordered, long := busy, busy, busy
	capped.Cap = 1250 * time.Millisecond
	ordered.Ordered = true
	long.Work, long.Cap = time.Minute, 5*time.Second
	for l, want := range map[Load]float64{busy: 400, capped: 400, ordered: 200, long: 40.0 / 60} {
		jobs := schedule(l)
		f := figures(l, jobs, observation{journal: idealJournal(l, jobs)}, 0)
		if math.Abs(f.Rate/want-1) > 1e-9 || math.Abs(f.Ideal/want-1) > 1e-9 {
			t.Errorf("%+v has the rate %g and the ideal %g, want %g", l, f.Rate, f.Ideal, want)
		}
	}
}

func TestRunningAndRepeatedJobs(t *testing.T) {
	l := Load{Tenants: 1, Work: 4 * time.Second, Workers: 1, Handlers: 1, Cap: 10 * time.Second}
	journal := []execution{{0, 100, 104, false}, {0, 104, 108, false}, {1, 109, 111, true}}
	f := figures(l, []job{{ID: 0}, {ID: 1}}, observation{begin: 100, journal: journal, submitted: []float64{99, 107}}, 1)
	if f.Rate != 0.125 || f.Ideal != 0.25 || f.Twice != 1 || f.Wait.P50 != 1 || f.Wait.Max != 2 {
		t.Errorf("the figures are %+v, want 1.25 jobs in 10 seconds, half of the ideal, one repeat, and waits of 1 and 2 seconds", f)
	}
}

func TestShareUsesTheLowerBound(t *testing.T) {
	limited := Figures{Rate: 100, Ideal: 400}
	if byLimit, byEngine := Share(limited, Figures{Rate: 1000}), Share(limited, Figures{Rate: 200}); byLimit != 0.25 || byEngine != 0.5 {
		t.Errorf("the shares are %g and %g, want 0.25 and 0.5", byLimit, byEngine)
	}
}
