package flood_test

import (
	"testing"

	"github.com/spillway-mq/spillway/tests/support/seed"
)

const (
	singleCalls = `-trigger {"batch_size":1,"timeout":120,"concurrency":500} `
	asyncJobs   = `-trigger {"mode":"async","job_timeout":120,"concurrency":500} `
)

// A trigger starts at most 50 such jobs a second, and the first ones only after its caches have expired.
func TestOrderedJobsOfATriggerReachAllKeysSoon_Smoke(t *testing.T) {
	r := variantOf("harsh", seed.Value(t)).simulate(t, "%s", slowBacklog+asyncJobs+"-ordered -work 10s -keys 500 -backlog 5000 -drain 20s")
	if j := r.Jobs; j.Started < 1020 || j.Peak < 430 || j.PeakPerKey != 1 {
		t.Errorf("%d jobs have started after %v, and at most %d ran at once, %d of one key; want 1,020, 430 and one", j.Started, r.Elapsed(), j.Peak, j.PeakPerKey)
	}
}

func TestSlowJobsOfManyKeysThroughTriggers(t *testing.T) {
	type target struct{ rate, price float64 }
	const limited, ordered = twoPerKey + "-keys 250 ", "-ordered -keys 500 -work 10s -backlog 5000"
	loads := map[string]target{singleCalls + limited + "-work 10s -backlog 4000": {36, 3}}
	if full() {
		loads[singleCalls+limited+"-work 60s -backlog 3000"] = target{6, 7}
		loads[singleCalls+ordered] = target{34, 4}
		loads[asyncJobs+limited+"-work 10s -backlog 4000"] = target{33, 14}
		loads[asyncJobs+limited+"-work 60s -backlog 3000"] = target{6, 20}
		loads[asyncJobs+ordered] = target{33, 14}
	}
	for load, want := range loads {
		t.Run(load, func(t *testing.T) {
			eachVariant(t, func(t *testing.T, v variant) { v.wantSlowJobs(t, load, want.rate, want.price) })
		})
	}
}
