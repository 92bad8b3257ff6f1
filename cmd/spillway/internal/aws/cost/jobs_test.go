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

// asyncJobs returns single jobs of 1 KB on a new standard stack, of which the given number run at once.
func asyncJobs(duration time.Duration, running int) cost.Workload {
	w := withPreset(lean(1, 1000), preset.Standard)
	w.Async, w.Workers, w.Producers = true, 0, 0
	w.HandlerTime, w.Rate = duration, float64(running)/duration.Seconds()
	return w
}

type jobLoad struct {
	duration            time.Duration
	running, extensions int
	// backlog is set if the jobs wait for the trigger's concurrency.
	backlog bool
}

// compareWithLambda compares "spillway cost" with the model of Lambda.
func (l jobLoad) compareWithLambda(t *testing.T) {
	const tolerance = 0.25
	w, jobs, concurrency := asyncJobs(l.duration, l.running), max(3*l.running, 300), 5000
	w.Extensions = l.extensions
	flags := fmt.Sprintf("-rate %g -duration %v", w.Rate, (l.duration * time.Duration(jobs) / time.Duration(l.running)).Round(time.Second))
	if l.backlog {
		w.RunningJobs, w.Batch, concurrency = l.running, 100, l.running
		flags = fmt.Sprintf("-rate 0 -backlog %d -batch 100", jobs)
	}
	flags += fmt.Sprintf(` -work %v -trigger {"mode":"async","job_timeout":43200,"concurrency":%d}`, l.duration, concurrency)
	if l.extensions > 0 { // a job that ends at a random time lacks half an interval
		flags += fmt.Sprint(" -extend ", 2*l.duration/time.Duration(2*l.extensions+1))
	}
	flags += " -size 1000 -partitions 40 -quota 9000 -calm 5s -ramp 0s -drain 48h"
	load, err := lambdasim.ParseLoad(flags)
	if err != nil {
		t.Fatal(err)
	}
	r, b := lambdasim.Run(t, load), bill(t, w)
	simulated, estimated := r.MarginalPrice(), 0.0
	for _, p := range b.Parts {
		estimated += p.Consume
		if !l.backlog { // the model does not bill the sends of a backlog
			estimated += p.Produce
		}
	}
	t.Logf("go run ./tools/flood %s\nsimulated $%.2f, estimated $%.2f (%+.0f%%)", flags, simulated, estimated, 100*(estimated/simulated-1))
	if !(math.Abs(estimated-simulated) <= tolerance*simulated) || r.Undelivered > 0 {
		t.Errorf("the estimate is off by more than %g%%, or jobs were left:\n%s%s", 100*tolerance, r.Summary(), details(b))
	}
}

func compareJobLoads(t *testing.T, loads ...jobLoad) {
	t.Helper()
	for _, l := range loads {
		t.Run(fmt.Sprintf("%d of %v, %d extensions, backlog %t", l.running, l.duration, l.extensions, l.backlog), l.compareWithLambda)
	}
}

func TestJobPriceMatchesEstimate(t *testing.T) {
	compareJobLoads(t,
		jobLoad{duration: time.Second, running: 10},
		jobLoad{duration: time.Minute, running: 10, extensions: 5},
		jobLoad{duration: 9 * time.Minute, running: 50, backlog: true})
}

func TestJobPriceMatchesEstimate_Slow(t *testing.T) {
	for _, duration := range []time.Duration{time.Second, time.Minute, 9 * time.Minute, 6 * time.Hour} {
		compareJobLoads(t, jobLoad{duration: duration, running: 1000}, jobLoad{duration: duration, running: 1000, backlog: true})
	}
	compareJobLoads(t, jobLoad{duration: 6 * time.Hour, running: 1000, extensions: 5, backlog: true})
}
