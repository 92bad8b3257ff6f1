package flood_test

import (
	"testing"
	"time"
)

const orderedFlood = "-ordered -rate 10000 -batch 100 -size 100 -producers 4 -calm 3s -duration 15s -drain 30s"

func TestOrderedDeliveryKeepsUp(t *testing.T) {
	loads := []string{"-keys 100000 -workers 8", "-keys 100 -workers 8", "-keys 100000 -workers 32 -hot-key 0.01 -stuck"}
	if full() {
		loads = append(loads, "-keys 100000 -workers 32", "-keys 100000 -workers 200", "-keys 100000 -workers 8 -segments 16")
	}
	for _, load := range loads {
		t.Run(load, func(t *testing.T) {
			eachVariant(t, func(t *testing.T, v variant) {
				r := v.simulate(t, "%s %s", orderedFlood, load)
				wantAllDelivered(t, r)
				if p99 := r.From(0).Deliveries.Percentile(99); p99 > 3*time.Second {
					t.Errorf("the p99 of delivery is %v, want at most 3s", p99)
				}
			})
		})
	}
}

// The default retry delays account for several seconds of the latency.
func TestFloodWithFailingHandlers(t *testing.T) {
	eachVariant(t, func(t *testing.T, v variant) {
		for _, load := range []string{"-rate 5000", "-rate 1000 -ordered -keys 100000"} {
			r := v.simulate(t, "%s -fail 0.05 -batch 100 -producers 4 -workers 8 -calm 3s -duration 20s", load)
			wantAllDelivered(t, r)
			if p99 := r.From(0).Deliveries.Percentile(99); p99 < time.Second || p99 > 15*time.Second {
				t.Errorf("%s: the p99 of delivery is %v, want 1s to 15s", load, p99)
			}
		}
	})
}

// Each function learns the keys of single messages from their refs, and reads the payload records only of those that it delivers.
func TestKeysOfSingleMessagesAreCheap(t *testing.T) {
	const backlog = "-rate 0 -backlog 4545 -batch 1 -size 1000 -work 1s -workers 100 -calm 0s -duration 10s"
	eachVariant(t, func(t *testing.T, v variant) {
		plain := v.simulate(t, "%s -api sqs %s", newTable, backlog)
		grouped := v.simulate(t, "%s -api sqs %s -keys 1000 -zipf 1.1", newTable, backlog)
		wantAllDelivered(t, grouped)
		if got, want := grouped.BacklogRate(), 0.8*plain.BacklogRate(); got < want {
			t.Errorf("with message groups, the workers finish %.0f jobs a second, want at least %.0f", got, want)
		}
		// Each of 500 groups has one message in flight at a time, which allows 386 jobs a second.
		fifo := v.simulate(t, "%s -api sqs %s -ordered -keys 500", newTable, backlog)
		wantAllDelivered(t, fifo)
		if got := fifo.BacklogRate(); got < 193 {
			t.Errorf("a FIFO queue's workers finish %.0f jobs a second, want at least 193", got)
		}
	})
}

// Every waiting worker scans the messages in flight, so small batches must not cost each of them a read.
func TestIdleWorkersKeepUpWithSmallOrderedBatches(t *testing.T) {
	const load = "-ordered -keys 20000 -rate 200 -batch 2 -delay 3s -work 2s -handlers 32 -workers 300 -calm 2s -ramp 1s -duration 10s"
	eachVariant(t, func(t *testing.T, v variant) {
		r := v.simulate(t, load)
		wantAllDelivered(t, r)
		if got := r.Between(r.Load.Delay, r.Load.Delay+r.Load.Duration).Delivered / 10; got < 120 {
			t.Errorf("the workers finish %d jobs a second during the flood, want at least 120", got)
		}
	})
}

// A backlog stays in its segment, so one cursor has to serve all receivers.
const backlogInOneSegment = `-api sqs -rate 0 -backlog 20000 -batch 10 -size 20 -calm 0s -drain 0s -quota 3000 -topic {"scaling":{"max_segments":1}}`

func TestReceivesLevelOff(t *testing.T) {
	many := 200
	if full() {
		many = 1000
	}
	for _, queue := range []string{"-ordered -keys 300", "-keys 100000 -hot-key 0.5"} {
		t.Run(queue, func(t *testing.T) {
			eachVariant(t, func(t *testing.T, v variant) {
				rate := func(workers int) int {
					r := v.simulate(t, "%s %s -duration 20s -workers %d", backlogInOneSegment, queue, workers)
					if r.Undelivered == 0 {
						return int(r.BacklogRate()) // the backlog has not lasted for the measurement
					}
					return r.From(10*time.Second).Delivered / 10
				}
				if few, got := rate(8), rate(many); few < 300 || got*10 < few*9 {
					t.Errorf("8 workers receive %d messages a second and %d receive %d, want at least 300 and 90%% of the first", few, many, got)
				}
			})
		})
	}
}

// Few groups move to chains at a time that depends on how their messages interleave. Receives dip during the move and are slower
// after it, with any number of workers, so two runs cannot be compared.
func TestFewGroupsKeepFlowing(t *testing.T) {
	eachVariant(t, func(t *testing.T, v variant) {
		for _, workers := range []int{8, 200} {
			r := v.simulate(t, "%s -ordered -keys 20 -duration 60s -workers %d", backlogInOneSegment, workers)
			if got := r.From(0).Delivered / 60; got < 120 {
				t.Errorf("%d workers receive %d messages a second, want at least 120", workers, got)
			}
		}
	})
}
