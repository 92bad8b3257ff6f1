package flood_test

import (
	"testing"

	"github.com/spillway-mq/spillway/tests/support/seed"
)

const (
	slowBacklog = "-rate 0 -calm 0s -duration 10s -batch 10 -size 1000 -drain 20m "
	twoPerKey   = `-subscription {"max_in_flight_per_key":2} `
)

// wantSlowJobs drains a backlog, and checks its jobs a second and the dollars for a million.
func (v variant) wantSlowJobs(t *testing.T, load string, leastRate, mostPrice float64) {
	t.Helper()
	r := v.simulate(t, "%s", slowBacklog+load)
	wantAllDelivered(t, r)
	if n := r.ErrorResponses["consume 500"]; n > 0 {
		t.Errorf("%d requests have failed with an internal error", n)
	}
	if rate, price := r.BacklogRate(), r.MarginalPrice(); rate < leastRate || price > mostPrice {
		t.Errorf("%.1f jobs a second at $%.1f a million, want at least %.1f at $%.0f", rate, price, leastRate, mostPrice)
	}
}

func TestBusyTenantsUseTheFleet_Smoke(t *testing.T) {
	variantOf("harsh", seed.Value(t)).wantSlowJobs(t, twoPerKey+"-work 5s -workers 50 -handlers 4 -keys 100 -backlog 1000", 24, 20)
}

// The keys have different numbers of jobs, so the fleet is not fully used towards the end.
func TestSlowJobsOfManyKeys(t *testing.T) {
	type target struct{ rate, price float64 }
	loads := map[string]target{"-ordered -work 10s -workers 100 -handlers 32 -keys 500 -backlog 5000": {36, 25}}
	if full() {
		loads[twoPerKey+"-work 10s -workers 125 -handlers 4 -keys 250 -backlog 4000"] = target{37, 15}
		loads[twoPerKey+"-work 60s -workers 125 -handlers 4 -keys 250 -backlog 3000"] = target{6.3, 36}
	}
	for load, want := range loads {
		t.Run(load, func(t *testing.T) {
			eachVariant(t, func(t *testing.T, v variant) { v.wantSlowJobs(t, load, want.rate, want.price) })
		})
	}
}
