package flood_test

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/functions/lambdasim"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

const (
	slowBacklog = "-rate 0 -calm 0s -duration 10s -batch 10 -size 1000 -drain 20m "
	steadySends = "-rate 30 -calm 0s -duration 40s -batch 1 -size 1000 "
	twoPerKey   = `-subscription {"max_in_flight_per_key":2} `
	// busyTenants has as many handlers as its keys have places.
	busyTenants = "-work 10s -workers 125 -handlers 4 -keys 250 "
)

// idealRate returns the BacklogRate of a queue that fills each place of a key without any delay. It is below that of the fleet, because the keys
// have different numbers of jobs.
func idealRate(r *lambdasim.Result) float64 {
	const samples = 10
	rng, work := rand.New(rand.NewPCG(r.Load.Seed, 0)), r.Load.Work.Seconds()
	var done []float64
	for _, jobs := range slices.Repeat(r.BacklogKeys, samples) {
		places := make([]float64, r.Load.JobsPerKey())
		for range jobs {
			slices.Sort(places)
			places[0] += work * (0.5 + rng.Float64())
			done = append(done, places[0])
		}
	}
	slices.Sort(done)
	return 0.9 * float64(r.BacklogJobs) / done[len(done)*9/10]
}

// runSlowJobs requires that each job runs once and within its key's limit, and checks the dollars for a million.
func (v variant) runSlowJobs(t *testing.T, load string, mostPrice float64) *lambdasim.Result {
	t.Helper()
	r := v.simulate(t, "%s", load)
	wantAllDelivered(t, r)
	if n := r.ErrorResponses["consume 500"]; n > 0 {
		t.Errorf("%d requests have failed with an internal error", n)
	}
	if limit := r.Load.JobsPerKey(); limit > 0 && r.Jobs.PeakPerKey > limit {
		t.Errorf("%d jobs of one key ran at once, want at most %d", r.Jobs.PeakPerKey, limit)
	}
	if price := r.MarginalPrice(); price > mostPrice {
		t.Errorf("a million jobs cost $%.1f, want at most $%.1f", price, mostPrice)
	}
	return r
}

// wantSlowJobs is runSlowJobs for a backlog, which must also reach a number of jobs a second.
func (v variant) wantSlowJobs(t *testing.T, load string, leastRate, mostPrice float64) {
	t.Helper()
	if rate := v.runSlowJobs(t, slowBacklog+load, mostPrice).BacklogRate(); rate < leastRate {
		t.Errorf("%.1f jobs a second, want at least %.1f", rate, leastRate)
	}
}

// wantIdealRate requires a share of idealRate.
func wantIdealRate(t *testing.T, r *lambdasim.Result, share float64) {
	t.Helper()
	rate, ideal := r.BacklogRate(), idealRate(r)
	t.Logf("%.2f jobs a second of an ideal %.2f, at $%.1f", rate, ideal, r.MarginalPrice())
	if rate < share*ideal {
		t.Errorf("%.2f jobs a second, want %.0f%% of the ideal %.2f", rate, 100*share, ideal)
	}
}

// wantPromptRefills allows one poll interval for the median, and four for nearly all. The first jobs of a backlog also wait for its move to chains.
func wantPromptRefills(t *testing.T, r *lambdasim.Result) {
	t.Helper()
	if p50, p95 := r.Jobs.Refill.Percentile(50), r.Jobs.Refill.Percentile(95); len(r.Jobs.Refill) == 0 || p50 > 500*time.Millisecond || p95 > 2*time.Second {
		t.Errorf("%d free places were filled after p50 %v, p95 %v", len(r.Jobs.Refill), p50, p95)
	}
}

func TestBusyTenantsUseTheFleet_Smoke(t *testing.T) {
	r := variantOf("harsh", seed.Value(t)).runSlowJobs(t, slowBacklog+twoPerKey+"-work 5s -workers 50 -handlers 4 -keys 100 -backlog 1000", 20)
	wantIdealRate(t, r, 0.8) // the start takes two of its thirty seconds
}

func TestSlowJobsOfManyKeys(t *testing.T) {
	type target struct{ share, price float64 }
	loads := map[string]target{"-ordered -work 10s -workers 100 -handlers 32 -keys 500 -backlog 5000": {0.92, 25}}
	if full() {
		loads[twoPerKey+busyTenants+"-backlog 4000"] = target{0.92, 15}
		loads[twoPerKey+busyTenants+"-backlog 3000 -work 60s"] = target{0.95, 36}
		loads[`-subscription {"max_in_flight_per_key":2,"fair":true} `+busyTenants+"-backlog 4000"] = target{0.92, 15}
	}
	for load, want := range loads {
		t.Run(load, func(t *testing.T) {
			eachVariant(t, func(t *testing.T, v variant) {
				r := v.runSlowJobs(t, slowBacklog+load, want.price)
				wantIdealRate(t, r, want.share)
				wantPromptRefills(t, r)
			})
		})
	}
}

func TestSteadySendsOfSlowJobs(t *testing.T) {
	v := variantOf("harsh", seed.Value(t))
	plain := v.simulate(t, "%s", steadySends+busyTenants)
	for _, flags := range []string{twoPerKey, "-ordered -keys 500"} {
		t.Run(flags, func(t *testing.T) {
			r := v.runSlowJobs(t, steadySends+busyTenants+flags, 3*plain.MarginalPrice())
			wantPromptRefills(t, r)
			if p50 := r.From(0).Deliveries.Percentile(50); p50 > 2*time.Second { // most jobs find a free place
				t.Errorf("the median job has waited for %v", p50)
			}
		})
	}
}

// Half of the handlers are idle, and hardly any tenant reaches its limit.
func TestLimitIsCheapUnderLightLoad(t *testing.T) {
	const load = "-job-queue -results -rate 20 -batch 1 -size 1000 -keys 250 -work 5s -workers 50 -handlers 4 -calm 0s -duration 120s -drain 10m -await-acks "
	variantOf("harsh", seed.Value(t)).runSlowJobs(t, load+twoPerKey, 30)
}

// The successors of a split would wait for the backlog's keys, and every poll would read them.
func TestSendsBehindABlockedBacklogCauseNoSplit(t *testing.T) {
	r := variantOf("harsh", seed.Value(t)).runSlowJobs(t, slowBacklog+twoPerKey+busyTenants+"-backlog 2500 -rate 30 -duration 40s", 20)
	if n := r.From(0).Segments; n != 1 {
		t.Errorf("the topic had %d segments, want 1", n)
	}
}

// Nearly every job needs a chain of its own, so the write units of the segment's partition key allow 77 a second.
func TestBacklogOfKeysThatDoNotRepeat(t *testing.T) {
	variantOf("harsh", seed.Value(t)).wantSlowJobs(t, twoPerKey+"-work 1s -workers 50 -handlers 4 -keys 20000 -backlog 2000", 67, 20)
}

func TestLimitThatIsAddedLater(t *testing.T) {
	variantOf("harsh", seed.Value(t)).wantSlowJobs(t, busyTenants+`-backlog 4000 -update-at 15s -update {"max_in_flight_per_key":2}`, 40, 15)
}

func TestSpareWorkersDoNotSlowBusyTenants(t *testing.T) {
	v, load := variantOf("harsh", seed.Value(t)), slowBacklog+twoPerKey+"-work 10s -handlers 4 -keys 100 -backlog 1600 "
	enough, spare := v.runSlowJobs(t, load+"-workers 50", 15), v.runSlowJobs(t, load+"-workers 200", 36)
	wantPromptRefills(t, spare)
	if spare.BacklogRate() < 0.95*enough.BacklogRate() { // the two runs draw different times for their jobs
		t.Errorf("%.1f jobs a second, and %.1f with a quarter of the workers", spare.BacklogRate(), enough.BacklogRate())
	}
}

// Both fleets run 40 jobs that outlast the measurement, and extend their claims. Only in the second do further jobs wait.
func TestWorkersAtTheLimitAreAlmostAsCheapAsIdleOnes(t *testing.T) {
	const fleet = "-rate 0 -calm 0s -duration 10s -batch 10 -drain 2m -work 20m -workers 200 -handlers 4 -keys 20 "
	v := variantOf("harsh", seed.Value(t))
	idle := v.simulate(t, fleet+"-backlog 40 -await-acks").Between(time.Minute, 2*time.Minute).Table
	blocked := v.simulate(t, "%s", fleet+twoPerKey+"-backlog 400").Between(time.Minute, 2*time.Minute).Table
	t.Logf("%+v; idle: %+v", blocked, idle)
	if blocked.Requests > 2*idle.Requests { // a poll makes three reads instead of two, and each chain is extended and indexed separately
		t.Errorf("%d table requests, and %d when idle", blocked.Requests, idle.Requests)
	}
}
