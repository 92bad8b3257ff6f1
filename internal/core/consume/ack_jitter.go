package consume

import (
	"encoding/binary"
	"time"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// maxJitterDelays limits the different delays among the messages of a claim that are released together, because each delay takes
// an entry of the cursor record.
const maxJitterDelays = 16

// withJitter returns the retries that some of the set's messages become. They are copies of template, except that the subscription's
// jitter shortens their delay. The messages get at most the given number of different delays.
func (rs *receiptSet) withJitter(ranges []record.OffsetRange, template record.Retry, opts *ReleaseOptions, delays int) []record.Retry {
	jitter := rs.sub.BackoffJitter
	if jitter == 0 || opts.HasDelay && !opts.Jitter {
		return cursors.RetriesFor(ranges, template)
	}
	maxReduction := jitter * float64(max(0, template.NotBefore.Sub(rs.s.Clock.Millis())))
	if maxReduction == 0 {
		return cursors.RetriesFor(ranges, template)
	}
	perDelay := (rangeset.Len(ranges) + delays - 1) / delays
	var retries []record.Retry
	var remaining int // with the current delay
	retry := template
	for _, r := range ranges {
		for r.Lo < r.Hi {
			if remaining == 0 {
				remaining = perDelay
				retry.NotBefore = template.NotBefore.Add(-time.Duration(maxReduction * randomFraction(rs.s.IDs)))
			}
			n := min(remaining, r.Len())
			retry.OffsetRange = record.OffsetRange{Lo: r.Lo, Hi: r.Lo + queue.Offset(n)}
			retries = append(retries, retry)
			r.Lo = retry.Hi
			remaining -= n
		}
	}
	return retries
}

// randomFraction returns a number in [0, 1).
func randomFraction(ids *queue.IDs) float64 {
	nonce := ids.Nonce()
	return float64(binary.BigEndian.Uint32(nonce[:])) / (1 << 32)
}
