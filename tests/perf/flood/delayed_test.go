package flood_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/tests/support/targets"
)

// One shard of the delayed index allows 500 promotions a second. More workers must not lower the rate.
func TestSingleMessagesDueTogether(t *testing.T) {
	const messages, minRate = 6000, 380
	workers := []int{1, 32}
	if full() {
		workers = []int{1, 2, 8, 32, 300}
	}
	eachVariant(t, func(t *testing.T, v variant) {
		for _, n := range workers {
			r := v.simulate(t, "-rate 0 -calm 3s -due -backlog %d -workers %d", messages, n)
			wantAllDelivered(t, r)
			if rate := messages / r.Elapsed().Seconds(); rate < minRate {
				t.Errorf("%d workers received %.0f messages a second, want at least %d", n, rate, minRate)
			}
		}
	})
}

func TestBatchesDueTogether(t *testing.T) {
	messages, limit := 200_000, 8*time.Second
	if full() {
		messages, limit = 1_000_000, 30*time.Second
	}
	eachVariant(t, func(t *testing.T, v variant) {
		r := v.simulate(t, "-rate 0 -calm 3s -due -backlog %d -batch 100 -size 20 -workers 8", messages)
		wantAllDelivered(t, r)
		if r.Elapsed() > limit {
			t.Errorf("the delivery took %v, want at most %v", r.Elapsed(), limit)
		}
	})
}

// Every long poll wakes when a message is due. Once they have met, they must not keep canceling each other's transactions.
//
// One slow transaction can hold up a topic for more than a second, so the p99 needs thousands of messages. The cancellations are
// also checked early on, where the rest of the run cannot dilute them.
func TestMessagesDueOneByOne_Smoke(t *testing.T) {
	eachVariant(t, func(t *testing.T, v variant) {
		r := v.simulate(t, "-rate 10 -calm 3s -duration 5m -delay 2s -workers 32")
		wantAllDelivered(t, r)
		const warmUp = 10 * time.Second
		if p99, limit := r.From(warmUp).Deliveries.Percentile(99), targets.AtMost(time.Second); p99 > limit {
			t.Errorf("the p99 of delivery is %v, want at most %v", p99, limit)
		}
		for _, until := range []time.Duration{2 * warmUp, r.Elapsed()} {
			if s := r.Between(warmUp, until); s.Table.Canceled > targets.AtMost(2*s.Delivered) {
				t.Errorf("from %v to %v, %d messages had %d canceled transactions, want at most %d for each",
					warmUp, until, s.Delivered, s.Table.Canceled, targets.AtMost(2))
			}
		}
	})
}
