package flood_test

import (
	"testing"
	"time"
)

// After an outage of the handlers every key is in a chain, and each further failure gives back the key's later messages.
func TestOrderedBacklogDrainsWhileHandlersFail(t *testing.T) {
	const (
		load      = "-rate 100 -batch 10 -size 300 -keys 20 -ordered -work 20ms -workers 2 -fail 0.05 -outage 20s -duration 2m"
		outageEnd = 30 * time.Second
	)
	eachVariant(t, func(t *testing.T, v variant) {
		r := v.simulate(t, "%s%s", newTable, load)
		wantAllDelivered(t, r)
		// A key can be slow by itself, because each of its failures takes a backoff.
		if late := r.From(outageEnd + 2*time.Minute).Delivered; late > r.Offered/100 {
			t.Errorf("%d of %d messages were left two minutes after the outage, want at most 1%%", late, r.Offered)
		}
		if got := r.Between(time.Minute, 2*time.Minute); got.Delivered <= got.Acknowledged {
			t.Errorf("in the second minute %d messages were sent and %d delivered, want the backlog to shrink", got.Acknowledged, got.Delivered)
		}
	})
}
