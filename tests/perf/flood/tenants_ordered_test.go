package flood_test

import (
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/tests/support/seed"
)

// The outage leaves hundreds of keys blocked in a segment that splits, so each poll of its successors reads that cursor many times.
func TestEmptyOrderedPollsLeaveReadsToAcks(t *testing.T) {
	r := variantOf("mild", seed.Value(t)).simulate(t, "-api sqs -ordered -keys 500 -workers 200 -work 200ms -rate 200 -batch 2 -size 1000 "+
		"-calm 2s -ramp 1s -duration 18s -outage 5s -down handlers -after 50s -drain 9m")
	wantAllDelivered(t, r)
	throttled := 0
	for what, n := range r.Throttled {
		if strings.HasPrefix(what, "reads of") {
			throttled += n
		}
	}
	if throttled > r.Table.Requests/100 {
		t.Errorf("%d reads were throttled among %d requests, want at most 1%%", throttled, r.Table.Requests)
	}
}
