package selftest

import (
	"context"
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

// assumedDurations returns the cost model's durations for the requests that the checks time.
func (r *Report) assumedDurations(ctx context.Context) cost.Durations {
	// The model runs briefly and in memory, and the report of an interrupted run needs it too.
	assumed, err := cost.DurationsOf(context.WithoutCancel(ctx), len(newMessages(1, 1)[0].Body), uploadBytes)
	if err != nil {
		r.Results = append(r.Results, Result{"stack", "cost model", NotChecked, err.Error(), "report this as a bug"})
	}
	return assumed
}

type timings struct{ produce, claim, ack, upload latency.Histogram }

// summarize puts the measured durations beside the assumed ones, which are zero outside AWS.
func (t *timings) summarize(endpoint string, assumed cost.Durations) []Latency {
	return slices.DeleteFunc([]Latency{
		{endpoint, "produce", t.produce.Summary(), assumed.Produce},
		{endpoint, "claim", t.claim.Summary(), assumed.Claim},
		{endpoint, "ack", t.ack.Summary(), assumed.Ack},
		{endpoint, "upload", t.upload.Summary(), assumed.Upload},
	}, func(l Latency) bool { return l.Count == 0 })
}
