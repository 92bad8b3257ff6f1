package framing

import (
	"fmt"
	"unicode/utf16"
	"unicode/utf8"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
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
