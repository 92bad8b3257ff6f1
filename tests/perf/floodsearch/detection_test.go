package floodsearch_test

import (
	"fmt"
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
		Load: parse(t, "-rate 1000 -workers 100 -duration 10s -after 20s"), Offered: 30_000, Samples: slices.Repeat([]lambdasim.Sample{everySecond}, 30),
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
		"lost result":           {func(r *result) { r.Load.Results, r.Results = true, 29_999 }, "delivery"},
		"all results":           {func(r *result) { r.Load.Results, r.Results = true, 30_000 }, ""},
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
		for check, err := range runChecks(references{base: fakeResult(t, healthy)}, r) {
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
			if (err != nil) != (failures == 2) || err != nil && !strings.Contains(err.Error(), bad.command()) {
				t.Errorf("%d failures of %s: got %v", failures, bad.flags(), err)
			}
		}
	}
}

// backlogResult returns a run of a backlog whose keys drew the given numbers of messages, and otherwise one each.
func backlogResult(t *testing.T, flags string, backlog int, elapsed time.Duration, drawn ...int) *lambdasim.Result {
	r := &lambdasim.Result{Load: parse(t, fmt.Sprint("-rate 0 -workers 50 -work 950ms -keys 1000 ", flags, " -backlog ", backlog))}
	r.BacklogJobs, r.BacklogDone = backlog, slices.Repeat([]time.Duration{elapsed}, backlog)
	for _, n := range drawn {
		backlog -= n
	}
	r.BacklogKeys = append(slices.Repeat([]int{1}, backlog), drawn...)
	return r
}

func TestScalingAllowsOnlyForTheJobsThatAHotKeyDrew(t *testing.T) {
	const hot = "-hot-key 0.2 "
	for name, row := range map[string]struct {
		flags string
		// The hot key has 35 of 200 jobs, of which 15 precede 90%, and then drawn of 400.
		drawn   int
		elapsed time.Duration
		fails   bool
	}{
		"larger share":             {hot + "-ordered", 90, 51 * time.Second, false},
		"larger share and a limit": {hot + limitFlag, 90, 51 * time.Second, false},
		"larger share and slower":  {hot + "-ordered", 90, 70 * time.Second, true},
		"same share":               {hot + "-ordered", 70, 51 * time.Second, true},
		"smaller share":            {hot + "-ordered", 50, 38 * time.Second, false},
		"unlimited key":            {hot, 90, 51 * time.Second, true},
	} {
		err := checkScaling(backlogResult(t, row.flags, 200, 16*time.Second, 35), backlogResult(t, row.flags, 400, row.elapsed, row.drawn))
		if (err != nil) != row.fails {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

func TestScalingAllowsOnlyAHotKeyOnePause(t *testing.T) {
	for name, row := range map[string]struct {
		flags         string
		before, after time.Duration
		fails         bool
	}{
		"one pause":     {"-ordered -hot-key 0.2", 3 * time.Second, 4200 * time.Millisecond, false},
		"longer pause":  {"-ordered -hot-key 0.2", 3 * time.Second, 5200 * time.Millisecond, true},
		"long run":      {"-ordered -hot-key 0.2", 30 * time.Second, 42 * time.Second, true},
		"no hot key":    {"-ordered", 3 * time.Second, 4200 * time.Millisecond, true},
		"unlimited key": {"-hot-key 0.2", 3 * time.Second, 4200 * time.Millisecond, true},
	} {
		err := checkScaling(backlogResult(t, row.flags, 200, row.before, 35), backlogResult(t, row.flags, 200, row.after, 35))
		if (err != nil) != row.fails {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

func TestBrokenGuaranteesCountAtOnce(t *testing.T) {
	for name, row := range map[string]struct {
		fixed, admission       string
		duplicates, peakPerKey int
		want                   string
	}{
		"twice":                   {duplicates: 1, want: "ran twice"},
		"twice as handlers fail":  {fixed: "-fail 0.05 -outage 1s", duplicates: 1, want: "ran twice"},
		"twice after an outage":   {fixed: "-outage 1s -down table", admission: limitFlag, duplicates: 1, peakPerKey: 3},
		"twice on a small table":  {fixed: "-table-units 1000", duplicates: 1},
		"no limit":                {peakPerKey: 3},
		"at the limit":            {admission: limitFlag, peakPerKey: 2},
		"over the limit":          {admission: limitFlag, peakPerKey: 3, want: "ran at once"},
		"over it after an outage": {fixed: "-outage 1s -down table", admission: limitFlag, peakPerKey: 3, want: "ran at once"},
		"two ordered jobs":        {admission: "-ordered", peakPerKey: 2, want: "ran at once"},
	} {
		s := scenario{fixed: "-keys 1000 -duration 10s " + row.fixed, admission: row.admission, workers: 100, rate: 100}
		for _, bad := range []scenario{s, s.withDoubledWorkers(), s.withDoubledLoad()} {
			planted := false
			err := examine(s, func(variant scenario) *lambdasim.Result {
				r := fakeResult(t, lambdasim.Sample{Delivered: 1000})
				r.Load = parse(t, variant.flags())
				if variant == bad && !planted {
					planted, r.Duplicates, r.Jobs.PeakPerKey = true, row.duplicates, row.peakPerKey
				}
				return r
			})
			if (err != nil) != (row.want != "") || err != nil && (!strings.Contains(err.Error(), row.want) || !strings.Contains(err.Error(), bad.command())) {
				t.Errorf("%s in %s: got %v", name, bad.flags(), err)
			}
		}
	}
}

// The faults are planted in the model: it runs other flags than the checks are told.
func TestChecksDetectFaultsInTheModel(t *testing.T) {
	const load = "-keys 10 -work 1s -calm 0s -batch 10 -drain 20m "
	for name, row := range map[string]struct {
		s           scenario
		fault, want string
	}{
		"none":            {scenario{admission: limitFlag}, "", ""},
		"higher limit":    {scenario{admission: limitFlag}, `-subscription {"max_in_flight_per_key":3}`, "3 jobs of one key"},
		"trigger's limit": {scenario{admission: limitFlag, trigger: `"batch_size":1`}, `-subscription {"max_in_flight_per_key":3}`, "3 jobs of one key"},
		"unordered queue": {scenario{fixed: "-api sqs", admission: "-ordered"}, "-ordered=false", "jobs of one key"},
		"expiring claims": {scenario{fixed: "-work 20s -keys 100 -await-acks", admission: limitFlag}, "-outage 2m -down table", "ran twice"},
		"costly waiting":  {scenario{fixed: "-work 3s -keys 3", admission: limitFlag}, "-long-polls", "price check"},
	} {
		s := row.s
		s.fixed, s.workers, s.backlog = load+s.fixed, 16, 100
		err := examine(s, func(variant scenario) *lambdasim.Result {
			flags := variant.flags()
			if variant.admission != "" {
				flags += " " + row.fault
			}
			r := lambdasim.Run(t, parse(t, flags))
			r.Load = parse(t, variant.flags())
			return r
		})
		if (err != nil) != (row.want != "") || !strings.Contains(fmt.Sprint(err), row.want) {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

func TestPriceCheckDetectsExpensiveLimits(t *testing.T) {
	// priced returns a run of 4,000 jobs.
	priced := func(flags string, seconds int, perMillion float64) *lambdasim.Result {
		r := &lambdasim.Result{Load: parse(t, "-workers 100 "+flags), Offered: 4000, Samples: make([]lambdasim.Sample, seconds)}
		r.Samples[0].Delivered, r.Bill = r.Offered, map[string]float64{"all": perMillion * float64(r.Offered) / 1e6}
		return r
	}
	for name, row := range map[string]struct {
		flags       string
		plain, most float64
		// seconds is the time of the load, which takes 100 without its limit.
		seconds int
	}{
		"as fast":          {plain: 12, seconds: 100, most: 36},
		"faster":           {plain: 12, seconds: 50, most: 36},
		"large claims":     {plain: 0.5, seconds: 100, most: 12.9},
		"waiting":          {plain: 12, seconds: 140, most: 36 + 1.32 + 7.8},
		"mostly idle":      {plain: 12, seconds: 500, most: 36 + 13.2 + 15.6},
		"SQS never pauses": {flags: "-api sqs", plain: 12, seconds: 500, most: 36 + 13.2 + 78},
	} {
		for price, fails := range map[float64]bool{row.most - 0.1: false, row.most + 0.1: true} {
			ref := references{base: priced(row.flags, row.seconds, price), plain: priced(row.flags, 100, row.plain)}
			if err := runChecks(ref, ref.base)["price"]; (err != nil) != fails {
				t.Errorf("%s at $%.2f: got %v", name, price, err)
			}
		}
	}
}

func TestPriceIsComparedWithThePlainLoad(t *testing.T) {
	s := scenario{fixed: "-keys 1000", admission: limitFlag, workers: 100, rate: 100}
	for _, expensive := range []scenario{s, s.withDoubledWorkers(), s.withDoubledLoad()} {
		for _, plainToo := range []bool{false, true} {
			err := examine(s, func(variant scenario) *lambdasim.Result {
				r := fakeResult(t, lambdasim.Sample{Delivered: 1000})
				if variant == expensive || plainToo && variant == expensive.plain() {
					r.Bill = map[string]float64{"all": 1}
				}
				return r
			})
			if (err == nil) != plainToo || err != nil && !strings.Contains(err.Error(), "price compared with: "+expensive.plain().command()) {
				t.Errorf("%s is expensive, without its limit too: %t; got %v", expensive.flags(), plainToo, err)
			}
		}
	}
}

func TestRepetitionDrawsOtherFailuresOnlyForAHotLimitedKey(t *testing.T) {
	for flags, want := range map[string]uint64{
		"-ordered -hot-key 0.2 -fail 0.05": 8, limitFlag + " -hot-key 0.2 -fail 0.05": 8,
		"-hot-key 0.2 -fail 0.05": 7, "-ordered -fail 0.05": 7, "-ordered -hot-key 0.2": 7,
	} {
		s := scenario{fixed: flags + " -keys 9", seed: 7, workers: 1, rate: 1}
		if got := parse(t, s.repetition().flags()).Seed; got != want {
			t.Errorf("%s: got the seed %d, want %d", flags, got, want)
		}
	}
}
