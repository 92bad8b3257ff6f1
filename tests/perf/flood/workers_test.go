package flood_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/targets"
)

// Jobs of 1 KB and one second.
const (
	jobBacklog = "-rate 0 -backlog 30000 -batch 100 -size 1000 -work 1s -calm 0s -duration 3m "
	steadyJobs = "-rate 200 -size 1000 -work 1s -calm 5s -duration 30s -drain 0s "
)

func TestManyWorkersShareABacklog(t *testing.T) {
	for name, c := range map[string]struct {
		flags string
		rate  float64
	}{
		"one handler each": {"-workers 300 -handlers 1", 240},
		"default workers":  {"-workers 100", 600},
		"ordered":          {"-workers 100 -ordered -keys 100000", 600},
		"due together":     {"-workers 100 -due", 600},
		"SQS":              {"-workers 300 -api sqs -batch 10", 1200},
		"SQS FIFO":         {"-workers 100 -api sqs -batch 10 -ordered -keys 100000 -backlog 10000", 500},
	} {
		t.Run(name, func(t *testing.T) {
			eachVariant(t, func(t *testing.T, v variant) {
				r := v.simulate(t, "%s", jobBacklog+c.flags)
				wantAllDelivered(t, r)
				if got := r.BacklogRate(); got < c.rate {
					t.Errorf("%.0f jobs a second, want %.0f", got, c.rate)
				}
			})
		})
	}
}

// These workers finish about 600 jobs a second, and 160 without distribution. Half of the target would hardly tell the two apart.
func TestManyWorkersShareABacklog_Smoke(t *testing.T) {
	r := variantOf("harsh", seed.Value(t)).simulate(t, jobBacklog+"-backlog 4000 -size 20 -workers 100 -ordered -keys 100000")
	wantAllDelivered(t, r)
	if got, least := r.BacklogRate(), max(targets.AtLeast(350.0), 600/2); got < least {
		t.Errorf("%.0f jobs a second, want %.0f", got, least)
	}
}

func TestMoreWorkersFinishMoreJobs(t *testing.T) {
	for name, flags := range map[string]string{"a new table": newTable, "one Producer": "-backlog-producer", "a replay": "-replay"} {
		t.Run(name, func(t *testing.T) {
			eachVariant(t, func(t *testing.T, v variant) {
				few, many := v.simulate(t, "%s -workers 100", jobBacklog+flags), v.simulate(t, "%s -workers 300", jobBacklog+flags)
				wantAllDelivered(t, few)
				wantAllDelivered(t, many)
				if few.BacklogRate() < 600 || many.BacklogRate() < few.BacklogRate() {
					t.Errorf("100 workers finish %.0f jobs a second, and 300 finish %.0f", few.BacklogRate(), many.BacklogRate())
				}
			})
		})
	}
}

func TestSurplusWorkersWasteFewWrites(t *testing.T) {
	for name, c := range map[string]struct {
		flags          string
		units, dollars float64
	}{
		"one handler each": {"-workers 300 -handlers 1", 2000, 14},
		"SQS":              {"-workers 300 -api sqs", 2500, 22},
	} {
		t.Run(name, func(t *testing.T) {
			eachVariant(t, func(t *testing.T, v variant) {
				r := v.simulate(t, "%s", steadyJobs+c.flags)
				s := r.From(10 * time.Second)
				units, dollars := s.Table.Units/20, r.Dollars()*1e6/float64(r.From(0).Acknowledged)
				if p99 := s.Deliveries.Percentile(99); units > c.units || dollars > c.dollars || p99 > 2*time.Second {
					t.Errorf("%.0f write units a second, $%.2f a million and a p99 of %v; want at most %.0f, $%.0f and 2s", units, dollars, p99, c.units, c.dollars)
				}
			})
		})
	}
}

func TestOrderedFloodKeepsUpWithFailures(t *testing.T) {
	const flood = "-ordered -keys 100000 -batch 100 -size 100 -producers 4 -workers 8 -calm 3s -duration 15s "
	for flags, limit := range map[string]time.Duration{
		"-rate 3000 -fail 0.05":               4 * time.Second,
		"-rate 6000 -fail 0.05 -duration 12s": 8 * time.Second,
		"-rate 3000 -poison 0.01":             4 * time.Second,
	} {
		t.Run(flags, func(t *testing.T) {
			eachVariant(t, func(t *testing.T, v variant) {
				r := v.simulate(t, "%s", flood+flags)
				wantAllDelivered(t, r)
				if p99 := r.From(0).Deliveries.Percentile(99); p99 > limit {
					t.Errorf("the p99 of deliveries is %v, want at most %v", p99, limit)
				}
			})
		})
	}
}
