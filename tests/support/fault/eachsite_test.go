package fault_test

import (
	"fmt"
	"math"
	"slices"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// sweepThreeSites returns the calls that got a fault. Two of its sites make calls of the same name.
func sweepThreeSites(t *testing.T, runs func(fault.Site) int) (fired []fault.Call) {
	fault.EachSite(t, runs, func(t *testing.T, plan *fault.Plan) {
		s := fault.Meta(memmeta.New(t), plan)
		for i := range 3 {
			_ = create(t.Context(), s, fmt.Sprint("loop", i))
		}
		_ = create(t.Context(), s, "single")
		_, _ = s.Get(t.Context(), name("read").Key())
		fired = append(fired, plan.Fired()...)
	}, fault.FailBefore, fault.FailAfter)
	return fired
}

func TestEachSiteCanFailEveryCall(t *testing.T) {
	var seen []string
	for _, c := range sweepThreeSites(t, func(fault.Site) int { return math.MaxInt }) {
		seen = append(seen, fmt.Sprint(c.Step, " ", c.Fault))
	}
	slices.Sort(seen)
	wantRuns(t, seen,
		"1 fail after", "1 fail before", "2 fail after", "2 fail before", "3 fail after", "3 fail before",
		"4 fail after", "4 fail before", "5 fail before")
}

func TestEachSiteSamplesEachFaultAtEachSite(t *testing.T) {
	twicePerWrite := func(site fault.Site) int {
		if site.Write {
			return 2
		}
		return 0
	}
	var seen []string
	for _, c := range sweepThreeSites(t, twicePerWrite) {
		seen = append(seen, fmt.Sprint(c.Key[:len("n loop")], " ", c.Fault))
	}
	slices.Sort(seen)
	wantRuns(t, seen, "n loop fail after", "n loop fail before", "n sing fail after", "n sing fail before")
}
