package flood_test

import (
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/functions/lambdasim"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/targets"
)

// These tests offer a table more than it can take. DynamoDB may blame the whole table, as smallTable does, or a partition, as
// newTable does.

const (
	smallTable = newTable + "-table-units 800 "
	// suddenLoad begins at once with messages of 1 KB. Its rates are measured once the table's saved units are gone.
	suddenLoad = "-size 1000 -calm 0s -ramp 1s -duration 15s "
	settled    = 5 * time.Second
	// singleSends is the rate of single sends that uses all units of smallTable.
	singleSends = 210
)

// steady returns the part of a flood from settled on, and its length in seconds.
func steady(r *lambdasim.Result) (lambdasim.Sample, int) {
	return r.Between(settled, r.Load.Duration), int((r.Load.Duration - settled) / time.Second)
}

func accepted(r *lambdasim.Result) int {
	s, seconds := steady(r)
	return s.Acknowledged / seconds
}

// functions returns the mean number of busy functions. Their peak is set by the slowest roll of a run, which locks its head
// for up to a second.
func functions(r *lambdasim.Result) (sum int) {
	samples := r.Samples[settled/time.Second : r.Load.Duration/time.Second]
	for _, s := range samples {
		sum += s.Functions
	}
	return sum / len(samples)
}

func wantNoLoss(t *testing.T, r *lambdasim.Result) {
	t.Helper()
	if r.Unfinished != 0 || r.Undelivered != 0 {
		t.Errorf("%d messages are still being sent, and %d accepted ones were not delivered", r.Unfinished, r.Undelivered)
	}
}

// wantRecovery requires normal latencies ten seconds after the sends that began before end have returned.
func wantRecovery(t *testing.T, r *lambdasim.Result, end time.Duration) {
	t.Helper()
	drained := end
	for at := time.Second; at <= end; at += time.Second {
		drained = max(drained, at+r.Between(at-time.Second, at).Sends.Percentile(100).Truncate(time.Second))
	}
	s := r.Between(drained+10*time.Second, drained+15*time.Second)
	sends, deliveries := s.Sends.Percentile(90), s.Deliveries.Percentile(90)
	t.Logf("measured: the clients are drained at %v; 10s later the p90 of sends is %v, and of deliveries %v", drained, sends, deliveries)
	if len(s.Sends) == 0 || s.Failed > 0 || sends > time.Second/2 || deliveries > 2*time.Second {
		t.Errorf("%d of %d sends failed; want none, and a p90 of at most 0.5s and 2s", s.Failed, len(s.Sends))
	}
}

func TestSingleSendsLevelOffAtTheTablesCapacity(t *testing.T) {
	clients := []string{"-api sqs"}
	if full() {
		clients = append(clients, "-api native", "-api native -random-instance")
	}
	eachVariant(t, func(t *testing.T, v variant) {
		for _, client := range clients {
			const load = smallTable + suddenLoad + "-segments 2 -after 20s %s -rate %d"
			atCapacity := v.simulate(t, load, client, singleSends)
			if s, seconds := steady(atCapacity); int(s.Table.Units)/seconds < 750 {
				t.Fatalf("%d sends a second no longer fill the table", singleSends)
			}
			for _, factor := range []int{2, 5} {
				r := v.simulate(t, load, client, factor*singleSends)
				wantNoLoss(t, r)
				wantRecovery(t, r, r.Load.Duration)
				t.Logf("measured: %s at %d times: %d accepted a second, %d functions against %d, and at the peak %d against %d",
					client, factor, accepted(r), functions(r), functions(atCapacity), r.PeakFunctions, atCapacity.PeakFunctions)
				if accepted(r) < singleSends*3/4 || functions(r) > 10*functions(atCapacity) {
					t.Errorf("want 75%% of %d sends a second, with at most ten times the functions", singleSends)
				}
			}
		}
	})
}

// The limits are wide, so that no draw of the model decides. Without shedding, almost nothing is accepted.
func TestFullTableDoesNotCollapse_Smoke(t *testing.T) {
	eachVariant(t, func(t *testing.T, v variant) {
		r := v.simulate(t, smallTable+suddenLoad+"-segments 2 -workers 4 -rate %d", 2*singleSends)
		wantNoLoss(t, r)
		if s, seconds := steady(r); min(s.Acknowledged, s.Delivered)/seconds < singleSends/2 || s.Segments < 2 || s.Segments > targets.AtMost(2) {
			t.Errorf("want %d messages a second accepted and delivered, in 2 segments", singleSends/2)
		}
	})
}

func TestEveryKindOfSendLevelsOff(t *testing.T) {
	for name, row := range map[string]struct {
		flags string
		// capacity is about the rate that takes all units of the table.
		capacity int
	}{
		"delayed":               {"-delay 2s -workers 4 -duration 1m", 140}, // sends and promotions take turns of several seconds
		"named":                 {"-names 100000 -delay 1m", 80},
		"FIFO":                  {"-api sqs -ordered -keys 1000 -workers 8", 80},
		"short-lived Producers": {"-short-lived -duration 10s -after 40s", 150},
		"SNS":                   {"-api sns -queues 2 -workers 2", 150},
		"many topics":           {"-topics 50", 230},
		"slow, failing workers": {"-workers 30 -work 1s -fail 0.05", 110},
	} {
		t.Run(name, func(t *testing.T) {
			eachVariant(t, func(t *testing.T, v variant) {
				r := v.simulate(t, smallTable+suddenLoad+"-duration 20s -after 20s -rate %d %s", 2*row.capacity, row.flags)
				wantNoLoss(t, r)
				wantRecovery(t, r, r.Load.Duration)
				s, seconds := steady(r)
				delivered := s.Delivered / seconds / r.Load.Queues
				t.Logf("measured: %s: %d accepted and %d delivered a second, at most %d functions", name, accepted(r), delivered, s.Functions)
				if least := row.capacity * 2 / 3; accepted(r) < least || r.Load.Workers > 0 && delivered < least || s.Functions > 300 {
					t.Errorf("want %d messages a second, and at most 300 functions", least)
				}
			})
		})
	}
}

// Each batch writes a hundred records at once, and one that stays throttled wastes the others.
func TestBatchesWithDedupIDsDoNotCollapse(t *testing.T) {
	eachVariant(t, func(t *testing.T, v variant) {
		r := v.simulate(t, smallTable+suddenLoad+"-duration 40s -rate 2000 -batch 100 -size 20 -dedup")
		wantNoLoss(t, r)
		t.Logf("measured: %d accepted a second", accepted(r))
		if accepted(r) < 300 {
			t.Error("want at least 300 of the 750 that the table can take")
		}
	})
}

func TestBrownoutOccupiesFewFunctions(t *testing.T) {
	eachVariant(t, func(t *testing.T, v variant) {
		for _, store := range []string{"-down table", "-down bucket -size 20000"} {
			r := v.simulate(t, newTable+suddenLoad+"-rate 100 -workers 4 -outage 8s -duration 38s %s", store)
			wantNoLoss(t, r)
			wantRecovery(t, r, 18*time.Second)
			if n := r.Between(10*time.Second, 18*time.Second).Functions; r.Failed == 0 || n > 50 {
				t.Errorf("%d sends failed with %d functions, want some with at most 50", r.Failed, n)
			}
		}
	})
}

// readmeFlood needs 5,000 write units a second, and several times that with keys.
const readmeFlood = "-rate 5000 -batch 10 -producers 200 -calm 5s -duration 20s "

// floodWithKeys returns the messages a second that a table accepts with automatic splits, and with a fixed 16 segments.
func (v variant) floodWithKeys(t *testing.T, table string) (automatic, fixed int) {
	t.Helper()
	const keyed = readmeFlood + "-keys 100000 -size 20 "
	fixed = accepted(v.simulate(t, keyed+`%s -drain 0s -topic {"scaling":{"min_segments":16,"max_segments":16}}`, table))
	r := v.simulate(t, keyed+"%s -after 45s", table)
	wantAllDelivered(t, r)
	wantRecovery(t, r, r.Load.Duration)
	segments := slices.Max(segmentCounts(r))
	t.Logf("measured: %s: %d accepted a second in %d segments, against %d", table, accepted(r), segments, fixed)
	if segments > 32 {
		t.Error("want at most 32 segments")
	}
	return accepted(r), fixed
}

func TestFullTableStopsSplits(t *testing.T) {
	eachVariant(t, func(t *testing.T, v variant) {
		if automatic, fixed := v.floodWithKeys(t, "-table-units 4000"); automatic*10 < fixed*8 {
			t.Error("want 80% of what 16 segments accept")
		}
	})
}

// How 16 random IDs fall on four partitions changes the rate by a quarter, so the comparison needs several seeds.
func TestFullPartitionsStopSplits(t *testing.T) {
	for _, conflicts := range []string{"harsh", "mild"} {
		t.Run(conflicts, func(t *testing.T) {
			t.Parallel()
			automatic, fixed := 0, 0
			for i := range uint64(3) {
				a, f := variantOf(conflicts, seed.Value(t)+i).floodWithKeys(t, newTable)
				automatic += a
				fixed += f
			}
			if automatic*10 < fixed*8 {
				t.Error("want 80% of what 16 segments accept")
			}
		})
	}
}

func TestNewTableDelaysTheFloodOfTheREADME(t *testing.T) {
	eachVariant(t, func(t *testing.T, v variant) {
		r := v.simulate(t, newTable+readmeFlood+"-workers 8 -bystander 5")
		wantAllDelivered(t, r)
		segments := slices.Max(segmentCounts(r))
		t.Logf("measured: %d accepted a second in %d segments, with a p99 of %v", accepted(r), segments, r.From(0).Sends.Percentile(99))
		if accepted(r) < 3000 || segments > 32 || r.BystanderFailed > 2 {
			t.Error("want 3,000 messages a second, at most 32 segments, and hardly any failure on the other topic")
		}
	})
}

// Workers that drain a backlog can fill one of a new table's four partitions, which a quarter of all other writes go to.
func TestBacklogLeavesRoomForOtherTopics(t *testing.T) {
	eachVariant(t, func(t *testing.T, v variant) {
		for backlog, fills := range map[string]bool{"-batch 100 -work 1s -workers 100": false, "-due -workers 8": true} {
			r := v.simulate(t, newTable+suddenLoad+"-rate 0 -backlog 4000 -bystander 50 %s", backlog)
			wantNoLoss(t, r)
			t.Logf("measured: %s: %d of %d sends to another topic failed", backlog, r.BystanderFailed, len(r.Bystander))
			if fills && r.Table.Throttles == 0 || r.BystanderFailed*20 > len(r.Bystander) {
				t.Errorf("want at most 5%% of failed sends; throttling is expected: %t", fills)
			}
		}
	})
}
