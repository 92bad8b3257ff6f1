package framing

import (
	"fmt"
	"unicode/utf16"
	"unicode/utf8"

	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Features returns what the workers and trigger targets of a subscription need to know about it. paidRequests says that the
// deployment is billed for each request.
func Features(sub *record.Subscription, paidRequests bool) (features []string) {
	if sub.ResultTopic != "" {
		features = append(features, wire.FeatureResults)
	}
	if sub.JobQueue {
		features = append(features, wire.FeatureJobs)
	}
	if sub.JobQueue && !paidRequests {
		features = append(features, wire.FeatureCancelPoll)
	}
	return features
}

// withJobID sets queue.HeaderFirstJobID in the headers of a delivery's frame. An empty value hides the ID that a sender has copied from
// another job. In a batch, only the frame's reader sees that.
func withJobID(headers batch.Headers, d *logview.Delivery) batch.Headers {
	first, wasDelayed := d.Ref.FirstDelayedID()
	switch {
	case wasDelayed && d.Source.Ref != nil:
		first = queue.NthID(first, int(d.Offset-d.Source.Offset))
	case !d.HasOwnJobID || headers.FirstJobID(d.Ref.Visible) != "":
		return headers.Without(queue.HeaderFirstJobID)
	}
	return headers.Merge(map[string]string{queue.HeaderFirstJobID: first})
}

// asciiJSON escapes all characters of valid JSON that are not printable ASCII, so that it fits into any header or environment variable.
func asciiJSON(value []byte) string {
	out := make([]byte, 0, len(value))
	for _, r := range string(value) {
		if r < utf8.RuneSelf-1 {
			out = append(out, byte(r))
			continue
		}
		for _, unit := range utf16.AppendRune(nil, r) {
			out = fmt.Appendf(out, `\u%04x`, unit)
		}
	}
	return string(out)
}
