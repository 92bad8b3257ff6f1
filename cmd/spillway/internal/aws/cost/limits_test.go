package cost_test

import (
	"fmt"
	"math"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/cost"
	"github.com/spillway-mq/spillway/functions/lambdasim"
	"github.com/spillway-mq/spillway/internal/aws/preset"
)

// estimatedForBacklog returns the part of a bill that the model of Lambda has for a backlog, whose sends it does not bill.
func estimatedForBacklog(b *cost.Bill) float64 {
	dollars := b.Waiting.PerMillion
	for _, p := range b.Parts {
		dollars += p.Consume
	}
	return dollars
}

// TestLimitPerKeyMatchesEstimate_Slow compares "spillway cost" with the model of Lambda, for backlogs of keys that are at their limit.
func TestLimitPerKeyMatchesEstimate_Slow(t *testing.T) {
	const tolerance = 1.0 / 3
	for _, c := range []struct {
		work                 time.Duration
		limit, keys, workers int // without workers, an asynchronous trigger runs the jobs
	}{
		{10 * time.Second, 2, 100, 50},
		{10 * time.Second, 1, 100, 10},
		{time.Minute, 2, 100, 50},
		{2 * time.Second, 2, 50, 20},
		{10 * time.Second, 2, 100, 0},
		{time.Minute, 1, 100, 0},
	} {
		flags := fmt.Sprintf(`-work %v -keys %d -backlog %d -subscription {"max_in_flight_per_key":%d} `, c.work, c.keys, 8*c.keys*c.limit, c.limit)
		if c.workers > 0 { // with free handlers, as default workers have
			flags += fmt.Sprintf("-workers %d -handlers %d", c.workers, 2*c.keys*c.limit/c.workers)
		} else {
			flags += `-trigger {"mode":"async","job_timeout":600,"concurrency":500}`
		}
		t.Run(flags, func(t *testing.T) {
			load, err := lambdasim.ParseLoad("-rate 0 -calm 0s -duration 10s -batch 10 -size 1000 -partitions 40 -drain 30m " + flags)
			if err != nil {
				t.Fatal(err)
			}
			r := lambdasim.Run(t, load)
			w := withPreset(lean(load.Batch, load.Size), preset.Standard)
			w.Rate, w.Workers, w.HandlerTime, w.LimitPerKey, w.Producers = r.BacklogRate(), c.workers, c.work, c.limit, 0
			w.Async = c.workers == 0
			b := bill(t, w)
			simulated, estimated := r.MarginalPrice(), estimatedForBacklog(b)
			t.Logf("%.0f jobs a second: simulated $%.2f, estimated $%.2f, of which waiting $%.2f", w.Rate, simulated, estimated, b.Waiting.PerMillion)
			if !(math.Abs(estimated-simulated) <= tolerance*simulated) || r.Undelivered > 0 {
				t.Errorf("the estimate is off by more than %.0f%%, or jobs were left:\n%s%s", 100*tolerance, r.Summary(), details(b))
			}
		})
	}
}
