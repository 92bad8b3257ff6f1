package selftest

import (
	"math"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/cost"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/show/latency"
)

// Each assumed duration covers the store calls of one request to a warm function.
func TestAssumedDurations(t *testing.T) {
	t.Parallel()
	var measured timings
	for _, h := range []*latency.Histogram{&measured.produce, &measured.claim, &measured.ack, &measured.upload} {
		h.Add(time.Second)
	}
	a := cost.Assumed()
	storeMillis := map[string]float64{
		"produce": 2 * a.WriteMillis, "claim": 3*a.ReadMillis + a.WriteMillis, "ack": a.WriteMillis, "upload": a.PutMillis + uploadBytes/1e6*a.MillisPerMB,
	}
	got := measured.summarize("gateway", new(Report).assumedDurations(t.Context()))
	if len(got) != len(storeMillis) {
		t.Fatalf("got %+v, want all four operations", got)
	}
	for _, l := range got {
		if want := a.CallMillis + storeMillis[l.Operation]; math.Abs(l.Assumed*1000-want) > 0.05 { // the model also counts the headers' bytes
			t.Errorf("%s: got %.2f ms, want %.2f", l.Operation, l.Assumed*1000, want)
		}
	}
}
