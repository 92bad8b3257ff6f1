package flood_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/targets"
)

// These tests run the features that a server coordinates in memory, with an instance for each request.

func TestReplacementsOfNamedMessages_Smoke(t *testing.T) {
	eachVariant(t, func(t *testing.T, v variant) {
		r := v.simulate(t, "-rate 200 -names 1000 -delay 8s -workers 2 -calm 5s -duration 10s")
		wantAllDelivered(t, r)
		if p99, limit := r.From(0).Sends.Percentile(99), targets.AtMost(500*time.Millisecond); p99 > limit {
			t.Errorf("the p99 of a replacement is %v, want at most %v", p99, limit)
		}
	})
}

// Loads that can be spread over partition keys are absorbed. The others level off, and leave room for other topics.
func TestSendsKeepUpOrLevelOff(t *testing.T) {
	for name, row := range map[string]struct {
		flags string
		least int
		// seconds is how long the rate is measured, after the first six.
		seconds int
	}{
		"dedup IDs":      {"-dedup -rate 3000 -batch 10", 2700, 4},
		"FIFO groups":    {"-api sqs -ordered -keys 10000 -rate 1000", 900, 4},
		"new names":      {"-names 1000000 -delay 1h -rate 1000", 900, 4},
		"waiting names":  {ownPartitions + "-names 2000 -delay 1h -rate 800", 450, 4},
		"one FIFO group": {"-api sqs -ordered -keys 1 -rate 400", 100, 4},
		"one name":       {"-names 1 -delay 1h -rate 100", 10, 4},
		// When a roll is throttled, the head grows and the rate halves for about a second, so this row is measured for longer.
		// With retries, its requests would exceed the gateway's limit for the route, which the other topic shares.
		"one key": {ownPartitions + "-keys 1 -rate 1500 -attempts 1", 250, 14},
	} {
		t.Run(name, func(t *testing.T) {
			eachVariant(t, func(t *testing.T, v variant) {
				r := v.simulate(t, smallMessages+"-calm 3s -duration %ds -drain 0s %s", 6+row.seconds, row.flags)
				wantNoHarm(t, r)
				if rate := r.From(6*time.Second).Acknowledged / row.seconds; rate < row.least {
					t.Errorf("%d messages a second were accepted, want at least %d", rate, row.least)
				}
			})
		})
	}
}

// A send that a throttled head has refused leaves its dedup ID free, and the retry stores the message once.
func TestThrottledFIFOGroupLosesNothing(t *testing.T) {
	eachVariant(t, func(t *testing.T, v variant) {
		r := v.simulate(t, "-api sqs -ordered -keys 1 -rate 400 -size 20 -calm 0s -duration 6s")
		if r.ErrorResponses["sqs 403"] == 0 || r.Undelivered != 0 || r.Duplicates != 0 {
			t.Errorf("after the responses %v, %d messages are missing and %d were repeated", r.ErrorResponses, r.Undelivered, r.Duplicates)
		}
	})
}

// One dispatcher makes all store requests of a trigger, so its CPU is the ceiling.
func TestTriggerWithHundredsOfCalls(t *testing.T) {
	for name, row := range map[string]struct {
		flags        string
		batch, least int
	}{
		"batched sends":                   {"-rate 5000 -batch 10 -producers 50", 100, 4500},
		"single sends":                    {"-rate 1000", 10, 650},
		"a backlog in one of 16 segments": {"-rate 0 -backlog 2500 -segments 16 -keys 1000 -hot-key 0.7", 1, 150},
	} {
		t.Run(name, func(t *testing.T) {
			eachVariant(t, func(t *testing.T, v variant) {
				r := v.simulate(t, smallMessages+`-calm 3s -duration 10s -work 500ms %s -trigger {"concurrency":700,"batch_size":%d}`, row.flags, row.batch)
				wantAllDelivered(t, r)
				wantNoHarm(t, r)
				if rate := r.Between(5*time.Second, 10*time.Second).Delivered / 5; rate < row.least {
					t.Errorf("%d messages a second were delivered, want at least %d", rate, row.least)
				}
			})
		})
	}
}

func TestBacklogLimitWithManyDelayedMessages(t *testing.T) {
	const size, waiting = 200, 30_000
	const load = `-rate 500 -size %d -backlog %d -delay 1h -calm 5s -duration 10s -drain 0s -topic {"max_backlog_bytes":%d}`
	eachVariant(t, func(t *testing.T, v variant) {
		r := v.simulate(t, load, size, waiting, 1<<30)
		if p99 := r.From(0).Sends.Percentile(99); r.Failed > 0 || r.Table.Throttles > 0 || p99 > 500*time.Millisecond {
			t.Errorf("far below the limit, %d sends failed, %d requests were throttled, and the p99 is %v", r.Failed, r.Table.Throttles, p99)
		}
	})
}

func TestBacklogLimitHolds(t *testing.T) {
	const size, limit, rate = 200, 10_000, 2000
	eachVariant(t, func(t *testing.T, v variant) {
		for _, segments := range []int{4, 64} { // the measurement of 64 is shared
			r := v.simulate(t, `-rate %d -batch 10 -size %d -segments %d -calm 0s -duration 10s -topic {"max_backlog_bytes":%d}`, rate, size, segments, size*limit)
			// The reference allows what arrives in one second. The rate is random, and a measurement takes time too.
			if stored := r.Offered - r.Failed; stored < limit || stored > limit+rate*13/10 || r.Undelivered != 0 {
				t.Errorf("%d segments accepted %d messages and lost %d, under a limit of %d", segments, stored, r.Undelivered, limit)
			}
		}
	})
}

func TestFullReaderGroupStartsAtOnce(t *testing.T) {
	eachVariant(t, func(t *testing.T, v variant) {
		r := v.simulate(t, "-rate 100 -keys 1000 -ordered -segments 64 -readers %d -calm 0s -duration 30s", queue.MaxGroupMembers)
		wantAllDelivered(t, r)
		if p99 := r.From(20 * time.Second).Deliveries.Percentile(99); p99 > time.Second {
			t.Errorf("after 20 seconds the p99 of delivery is %v, want at most 1s", p99)
		}
	})
}
