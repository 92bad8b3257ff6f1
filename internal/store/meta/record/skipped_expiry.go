package record

import (
	"cmp"
	"encoding/json"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// RememberExpiryFor is how long after the last expiry a SkippedExpiry applies.
const RememberExpiryFor = 15 * time.Minute

// SkippedExpiry describes the messages that claims have recently skipped because their time to live had ended. A cursor does
// not distinguish them from acknowledged ones. Only diagnosis reads it.
type SkippedExpiry struct {
	// Messages is a lower bound of their number, and Last is about when the last one expired.
	Messages uint64       `json:"messages"`
	Last     queue.Millis `json:"last"`
	// Since is about when the expiries began that have followed each other up to Last. It may be 0.
	Since queue.Millis `json:"since,omitempty"`
	// Failed is set if most of the latest ones expired while they waited for a retry.
	Failed bool `json:"failed,omitempty"`
	// At is when a claim stored this value.
	At queue.Millis `json:"at"`
}

// ExpiryCountsAfter returns the time after which an expiry belongs in a SkippedExpiry.
func (s *Subscription) ExpiryCountsAfter(now queue.Millis) queue.Millis {
	return max(s.Started(), now.Add(-RememberExpiryFor))
}

// SkippedExpiry returns the stored value, or zero if it is missing, malformed or outdated, or comes from a wrong clock.
func (s *Subscription) SkippedExpiry(now queue.Millis) (x SkippedExpiry) {
	err := json.Unmarshal([]byte(s.Advisory.Get(skippedExpiryTag)), &x)
	if err != nil || x.Last <= s.ExpiryCountsAfter(now) || x.At > now.Add(queue.ClockSlack) {
		return SkippedExpiry{}
	}
	return x
}

// EpisodeGap is the time without a lost message after which an episode of losses has ended.
const EpisodeGap = 5 * time.Minute

// EpisodeStart returns when the episode began that includes a loss at next. The previous one lasted from since, which may be
// 0, to last.
func EpisodeStart(since, last, next queue.Millis) queue.Millis {
	if next.Sub(last) >= EpisodeGap {
		return next
	}
	return cmp.Or(since, last)
}

// StoreIn returns a with this value.
func (x SkippedExpiry) StoreIn(a Advisory) (Advisory, error) {
	encoded, err := json.Marshal(x)
	if err != nil {
		return a, err
	}
	return a.With(skippedExpiryTag, string(encoded))
}
