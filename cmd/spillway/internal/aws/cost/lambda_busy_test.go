package cost_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/cost"
	"github.com/spillway-mq/spillway/functions/lambdasim"
	"github.com/spillway-mq/spillway/internal/aws/preset"
)

// TestBusyWorkersMatchEstimate_Slow compares "spillway cost" with the model of Lambda for steady loads with many workers.
func TestBusyWorkersMatchEstimate_Slow(t *testing.T) {
	const tolerance = 0.25
	for _, c := range []struct {
		flags string
		// warns is set if the estimate must have a warning, and may then be too low.
		warns bool
	}{
		{flags: "-rate 200 -work 1s -workers 300 -handlers 1"},
		{flags: "-rate 200 -work 1s -workers 300 -api sqs"},
		{flags: "-rate 200 -work 1s -workers 40"},
		{flags: "-rate 200 -workers 300"},
		{flags: "-rate 20 -work 1s -workers 4"},
		{flags: "-rate 50 -work 100ms -workers 10 -handlers 1"},
		{flags: "-rate 10 -work 10s -workers 20 -duration 2m"},
		{flags: "-rate 5 -work 10s -workers 75 -handlers 1 -duration 2m"},
		{flags: "-rate 50 -work 1s -workers 60 -handlers 1", warns: true},
		{flags: "-rate 200 -batch 10 -work 1s -workers 40", warns: true},
		{flags: "-rate 200 -batch 10 -work 1s -workers 40 -api sqs", warns: true},
	} {
		t.Run(c.flags, func(t *testing.T) {
			flags := "-partitions 40 -size 1000 -calm 5s -duration 30s -drain 0s " + c.flags
			load, err := lambdasim.ParseLoad(flags)
			if err != nil {
				t.Fatal(err)
			}
			w := withPreset(lean(load.Batch, load.Size), preset.Standard)
			w.Rate, w.Workers, w.Claim, w.HandlerTime, w.Producers = load.Rate, load.Workers, load.Handlers, load.Work, 0
			if load.API == cost.SQS {
				w.API, w.Keep, w.PiggybackAcks = cost.SQS, cost.QueueKeep, false
			}
			b := bill(t, w)
			simulated, estimated := perMillion(lambdasim.Run(t, load)), estimatedPerMillion(b)
			deviation := estimated/simulated - 1
			t.Logf("go run ./tools/flood %s\nsimulated $%.2f, estimated $%.2f (%+.0f%%)", flags, simulated, estimated, 100*deviation)
			if c.warns && b.Underestimate == "" {
				t.Error("want a warning that the estimate may be too low")
			}
			if deviation > tolerance || deviation < -tolerance && !c.warns {
				t.Errorf("the estimate is off by more than %g%%:\n%s", 100*tolerance, details(b))
			}
		})
	}
}

func TestOnlyWorkersWithFreeHandlersPayForWaiting(t *testing.T) {
	for handlerTime, free := range map[time.Duration]float64{0: 300, time.Second: 100} {
		t.Run(fmt.Sprint("handlers of ", handlerTime), func(t *testing.T) {
			w := withPreset(lean(1, 1000), preset.Standard)
			w.Rate, w.Workers, w.Claim, w.HandlerTime = 200, 300, 1, handlerTime
			w.Stack.PollPause = 0 // a free worker then always waits in a long poll
			waiting := estimator.Waiting(t, w)
			// Checks of the table and conflicts add to the time of the long polls.
			longPolls := free * secondsPerMonth * waiting.Prices.Seconds
			if waiting.Monthly < longPolls || waiting.Monthly > 1.5*longPolls {
				t.Errorf("waiting costs $%.0f a month, want somewhat more than the $%.0f of %g long polls", waiting.Monthly, longPolls, free)
			}
		})
	}
}
