package selftest

import (
	"slices"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/cost"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/show/latency"
)

// Latency describes the durations of one operation, as the client saw them.
type Latency struct {
	Endpoint  string `json:"endpoint"`
	Operation string `json:"operation"`
	latency.Summary
	// Assumed is the duration by the cost model's assumptions, without the network and cold starts. It is set only on AWS.
	Assumed float64 `json:"assumed_seconds,omitempty"`
}

type timings struct{ produce, claim, ack, upload latency.Histogram }

func (t *timings) summarize(endpoint string, onAWS bool) []Latency {
	var a cost.Assumptions
	if onAWS {
		a = cost.Assumed()
	}
	of := func(operation string, h *latency.Histogram, storeMillis float64) Latency {
		return Latency{endpoint, operation, h.Summary(), (a.CallMillis + storeMillis) / 1000}
	}
	return slices.DeleteFunc([]Latency{
		of("produce", &t.produce, 2*a.WriteMillis),          // writes the payload and the head
		of("claim", &t.claim, 3*a.ReadMillis+a.WriteMillis), // reads the cursor, the head and the payload, and writes the cursor
		of("ack", &t.ack, a.WriteMillis),
		of("upload", &t.upload, a.PutMillis+uploadBytes/1e6*a.MillisPerMB),
	}, func(l Latency) bool { return l.Count == 0 })
}
