package flood_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/functions/lambdasim"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/targets"
)

const (
	// maxJobPrice is the target for a million asynchronous jobs, with their sends and without fixed costs.
	maxJobPrice = 25.0
	// maxRefill is the target for the p99 from a settle to the start of a waiting job.
	maxRefill = 2 * time.Second
	// jobAccount has room for a thousand of the user's functions, and for the stack's that serve them.
	jobAccount = "-quota 3000 -size 1000 -calm 0s -ramp 0s -drain 48h "
	// eventFaults are far more frequent than on AWS.
	eventFaults = " -event-duplicates 0.05 -event-drops 0.01 -event-late 0.05 -fail 0.05"
)

// asyncTrigger returns the flags for jobs of the given mean time, none of which reaches its timeout.
func asyncTrigger(concurrency int, work time.Duration) string {
	return fmt.Sprintf(` -work %v -trigger {"mode":"async","concurrency":%d,"job_timeout":%v}`, work, concurrency, max(2*work, time.Minute).Seconds())
}

// sendPrice returns the price of a million single sends, which the bill of a backlog leaves out.
func sendPrice(t *testing.T, v variant) float64 {
	t.Helper()
	return v.simulate(t, "-rate 10 -size 1000 -calm 0s -duration 30s -drain 0s").MarginalPrice()
}

// wantBusyJobs requires that a backlog's jobs stay within a limit, keep it nearly full, and start soon after a settle.
func wantBusyJobs(t *testing.T, r *lambdasim.Result, limit, leastMean int) {
	t.Helper()
	if j := r.Jobs; j.Peak > limit || j.Mean < float64(leastMean) {
		t.Errorf("%.0f jobs ran on average and %d at most, want at least %d and at most %d", j.Mean, j.Peak, leastMean, limit)
	}
	if p99 := r.Jobs.Refill.Percentile(99); p99 == 0 || p99 > targets.AtMost(maxRefill) {
		t.Errorf("the p99 from a settle to the next start is %v, want at most %v", p99, targets.AtMost(maxRefill))
	}
}

func wantJobPrice(t *testing.T, price float64) {
	t.Helper()
	t.Logf("a million jobs cost $%.2f with their sends", price)
	if limit := targets.AtMost(maxJobPrice); price > limit {
		t.Errorf("a million jobs cost $%.2f, want at most $%.0f", price, limit)
	}
}

// A dispatcher that waited for these jobs, which run in containers, would cost $240 a million.
func TestAsyncBacklog_Smoke(t *testing.T) {
	v := variantOf("harsh", seed.Value(t))
	r := v.simulate(t, "%s", jobAccount+"-rate 0 -backlog 500 -batch 100 -keys 50 -event-duplicates 0.1 "+
		`-subscription {"max_in_flight_per_key":3}`+asyncTrigger(50, 30*time.Minute))
	wantAllDelivered(t, r)
	wantBusyJobs(t, r, 50, 40)
	wantJobPrice(t, r.MarginalPrice())
	if r.Jobs.PeakPerKey != 3 {
		t.Errorf("a key had %d handlers, want 3", r.Jobs.PeakPerKey)
	}
}

func TestPriceOfAsyncBacklog_Slow(t *testing.T) {
	for _, row := range []struct {
		work               time.Duration
		backlog, leastMean int
	}{
		{time.Minute, 4000, 950},
		{9 * time.Minute, 4000, 990},
		{6 * time.Hour, 4000, 990},
	} {
		t.Run(row.work.String(), func(t *testing.T) {
			eachVariant(t, func(t *testing.T, v variant) {
				r := v.simulate(t, "%s-rate 0 -batch 100 -backlog %d%s", jobAccount, row.backlog, asyncTrigger(1000, row.work))
				wantAllDelivered(t, r)
				wantBusyJobs(t, r, 1000, row.leastMean)
				wantJobPrice(t, r.MarginalPrice()+sendPrice(t, v))
			})
		})
	}
}

func TestPriceOfSteadyAsyncJobs_Slow(t *testing.T) {
	for work, duration := range map[time.Duration]time.Duration{
		time.Minute: 4 * time.Minute, 9 * time.Minute: 36 * time.Minute, 6 * time.Hour: 24 * time.Hour,
	} {
		t.Run(work.String(), func(t *testing.T) {
			eachVariant(t, func(t *testing.T, v variant) {
				r := v.simulate(t, "%s-rate %.4g -duration %v%s", jobAccount, 1000/work.Seconds(), duration, asyncTrigger(2000, work))
				wantAllDelivered(t, r)
				wantJobPrice(t, r.MarginalPrice())
				if r.Jobs.Peak < 950 {
					t.Errorf("at most %d jobs ran, want about 1000", r.Jobs.Peak)
				}
			})
		})
	}
}

// A thousand running jobs of a second would be a thousand claims, starts and acks a second. A trigger levels off below that: at the
// write units of a segment's cursor, or at the CPU of its one dispatcher. The price must hold nevertheless.
func TestShortAsyncJobsLevelOff_Slow(t *testing.T) {
	for name, row := range map[string]struct {
		flags string
		least int
	}{
		"a backlog in one segment":    {"-rate 0 -batch 100 -backlog 5000" + asyncTrigger(1000, time.Second), 230},
		"an ordered backlog":          {"-rate 0 -batch 100 -backlog 1000 -ordered -keys 1000" + asyncTrigger(1000, time.Second), 40},
		"a backlog in eight segments": {"-rate 0 -batch 100 -backlog 8000 -segments 8" + asyncTrigger(1000, time.Second), 400},
		"single sends":                {"-rate 1000 -duration 8s" + asyncTrigger(2000, time.Second), 280},
	} {
		t.Run(name, func(t *testing.T) {
			eachVariant(t, func(t *testing.T, v variant) {
				r := v.simulate(t, "%s", jobAccount+row.flags)
				wantAllDelivered(t, r)
				price := r.MarginalPrice()
				if r.Load.Backlog > 0 {
					price += sendPrice(t, v)
				}
				wantJobPrice(t, price)
				rate := r.Between(4*time.Second, 14*time.Second).Delivered / 10
				t.Logf("%d jobs a second", rate)
				if rate < row.least {
					t.Errorf("%d jobs a second, want at least %d", rate, row.least)
				}
				if r.Events.Retried > 0 {
					t.Errorf("%d jobs failed to start, and waited for Lambda's retry", r.Events.Retried)
				}
			})
		})
	}
}

func TestTenantsShareLongJobs_Slow(t *testing.T) {
	const tenants = jobAccount + `-rate 0 -backlog 10000 -batch 100 -keys 500 -subscription {"max_in_flight_per_key":3}`
	for name, faults := range map[string]string{"healthy": "", "faults": eventFaults} {
		t.Run(name, func(t *testing.T) {
			eachVariant(t, func(t *testing.T, v variant) {
				r := v.simulate(t, "%s", tenants+asyncTrigger(2000, time.Hour)+faults)
				wantAllDelivered(t, r)
				if r.Jobs.PeakPerKey > 3 {
					t.Errorf("a tenant had %d handlers, want at most 3", r.Jobs.PeakPerKey)
				}
				// Later, the tenants with the fewest jobs run out of them.
				for from := 10 * time.Minute; from < 3*time.Hour; from += 10 * time.Minute {
					if running := r.Between(from, from+time.Second).Jobs; running < 1400 {
						t.Errorf("%d jobs ran after %v, want at least 1400", running, from)
					}
				}
				if faults == "" {
					wantBusyJobs(t, r, 1500, 0)
				}
			})
		})
	}
}

// The handlers of a third of the attempts outlive their claim. With extensions, none does.
func TestJobsLongerThanTheirTimeout(t *testing.T) {
	const load = jobAccount + `-rate 0 -backlog 300 -batch 100 -work 1m -trigger {"mode":"async","concurrency":100,"job_timeout":70}`
	eachVariant(t, func(t *testing.T, v variant) {
		retried, extended := v.simulate(t, load), v.simulate(t, load+" -extend 20s")
		if retried.Undelivered != 0 { // a job that ends just before its timeout can lose its claim during its ack, and run again
			t.Errorf("%d jobs were not done", retried.Undelivered)
		}
		wantAllDelivered(t, extended)
		if retried.Jobs.Expired == 0 || extended.Jobs.Expired != 0 || max(retried.Jobs.Peak, extended.Jobs.Peak) > 100 {
			t.Errorf("without extensions %d handlers outlived their claim and %d ran at once; with them, %d and %d",
				retried.Jobs.Expired, retried.Jobs.Peak, extended.Jobs.Expired, extended.Jobs.Peak)
		}
	})
}

// Lambda accepts the events that it cannot run yet, and some wait in its queue until their claims have ended.
func TestThrottledAsyncFunctionRunsEachJobOnce(t *testing.T) {
	eachVariant(t, func(t *testing.T, v variant) {
		r := v.simulate(t, "%s", jobAccount+`-rate 0 -backlog 500 -batch 100 -function-concurrency 20`+
			asyncTrigger(100, 10*time.Second))
		wantAllDelivered(t, r)
		if r.Events.Throttled == 0 || r.Events.Accepted <= r.Jobs.Started {
			t.Errorf("%d jobs started, with the events %+v; want some to be throttled and to come too late", r.Jobs.Started, r.Events)
		}
	})
}

// One dispatcher waits beside each call, which costs $2,000 a million at a mean of five minutes.
func TestPriceOfLongSyncCalls(t *testing.T) {
	eachVariant(t, func(t *testing.T, v variant) {
		r := v.simulate(t, `-rate 0.0008 -size 300 -work 5m -calm 0s -ramp 0s -duration 48h -drain 15m -trigger {"timeout":480}`)
		wantAllDelivered(t, r)
		if price := r.MarginalPrice(); price > 2300 {
			t.Errorf("a million calls cost $%.0f, want at most $2300", price)
		}
	})
}

// A trigger with the default concurrency should need about as few writes as one that is configured for Lambda's limit.
func TestPartlyThrottledTriggerSlowsDown_Smoke(t *testing.T) {
	const load = newTable + "-rate 0 -backlog 3000 -batch 100 -size 1000 -work 1s -calm 5s -duration 1m -drain 0s "
	v := variantOf("harsh", seed.Value(t))
	possible := v.simulate(t, load+`-trigger {"concurrency":2}`).From(20 * time.Second).Delivered
	for _, limit := range []string{"-quota 4", "-function-concurrency 2"} {
		s := v.simulate(t, "%s -trigger {}", load+limit).From(20 * time.Second)
		if least := targets.AtLeast(possible * 8 / 10); s.Delivered < least {
			t.Errorf("%s: %d messages were delivered, want at least %d", limit, s.Delivered, least)
		}
		if units, most := s.Table.Units/40, targets.AtMost(40.0); units > most {
			t.Errorf("%s: %.0f write units a second, want at most %.0f", limit, units, most)
		}
	}
}
