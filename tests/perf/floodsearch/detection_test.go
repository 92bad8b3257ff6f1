package floodsearch_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/functions/lambdasim"
	"github.com/spillway-mq/spillway/tests/support/storetimes"
)

// fakeResult returns a run on a new table that was offered 1,000 messages a second.
func fakeResult(t *testing.T, everySecond lambdasim.Sample) *lambdasim.Result {
	return &lambdasim.Result{
		Load: parse(t, "-rate 1000 -workers 100 -duration 10s -after 20s"), Samples: slices.Repeat([]lambdasim.Sample{everySecond}, 30),
	}
}

func TestChecksDetectBadResults(t *testing.T) {
	type result = lambdasim.Result
	throttled := func(delivered int, units float64, canceled int) func(*result) {
		return func(r *result) {
			*r = *fakeResult(t, lambdasim.Sample{Delivered: delivered, Table: storetimes.Counts{Units: units, Canceled: canceled, Throttles: 100}})
		}
	}
	backlog := func(elapsed time.Duration) func(*result) {
		return func(r *result) {
			r.Load = parse(t, "-rate 0 -backlog 20000 -workers 300 -work 1s")
			r.BacklogJobs, r.BacklogDone = 20000, slices.Repeat([]time.Duration{elapsed}, 18000)
		}
	}
	for name, row := range map[string]struct {
		change func(*result)
		want   string
	}{
		"healthy":               {func(*result) {}, ""},
		"lost message":          {func(r *result) { r.Undelivered = 1 }, "delivery"},
		"hanging send":          {func(r *result) { r.Unfinished = 1 }, "recovery"},
		"failure in the flood":  {func(r *result) { r.Samples[5].Failed = 1 }, ""},
		"late failure":          {func(r *result) { r.Samples[25].Failed = 1 }, "recovery"},
		"slow sends":            {func(r *result) { r.Samples[25].Sends = lambdasim.Latencies{time.Minute} }, "recovery"},
		"slow deliveries":       {func(r *result) { r.Samples[25].Deliveries = lambdasim.Latencies{time.Minute} }, "recovery"},
		"fast backlog":          {backlog(15 * time.Second), ""},
		"slow backlog":          {backlog(20 * time.Second), "throughput"},
		"a fifth less":          {throttled(800, 1000, 0), ""},
		"a quarter less":        {throttled(750, 1000, 0), "scaling"},
		"full table":            {throttled(450, 4000, 0), "scaling"},
		"full partition key":    {throttled(450, 1000, 0), "scaling throughput"},
		"canceled transactions": {throttled(450, 4000, 500), "scaling throughput"},
		"expensive jobs":        {throttled(100, 4000, 0), "scaling throughput"},
	} {
		healthy := lambdasim.Sample{Delivered: 1000}
		r := fakeResult(t, healthy)
		row.change(r)
		for check, err := range runChecks(fakeResult(t, healthy), r) {
			if (err != nil) != strings.Contains(row.want, check) {
				t.Errorf("%s: the %s check returned %v, want failures of %q", name, check, err, row.want)
			}
		}
	}
}

func TestOnlyRepeatedFailuresCount(t *testing.T) {
	s := scenario{workers: 10, rate: 100}
	for _, bad := range []scenario{s, s.withDoubledWorkers(), s.withDoubledLoad()} {
		for failures := range 3 {
			left := failures
			err := examine(s, func(variant scenario) *lambdasim.Result {
				if variant == bad && left > 0 {
					left--
					return fakeResult(t, lambdasim.Sample{})
				}
				return fakeResult(t, lambdasim.Sample{Delivered: 1000})
			})
			if (err != nil) != (failures == 2) || err != nil && !strings.Contains(err.Error(), command+bad.flags()) {
				t.Errorf("%d failures of %s: got %v", failures, bad.flags(), err)
			}
		}
	}
}

func TestRepetitionDrawsOtherFailuresOnlyForAHotOrderedKey(t *testing.T) {
	for flags, want := range map[string]uint64{"-ordered -hot-key 0.2 -fail 0.05": 8, "-ordered -fail 0.05": 7, "-ordered -hot-key 0.2": 7} {
		s := scenario{fixed: flags + " -keys 9 -seed 7", seed: 7, workers: 1, rate: 1}
		if got := parse(t, s.repetition().flags()).Seed; got != want {
			t.Errorf("%s: got the seed %d, want %d", flags, got, want)
		}
	}
}
