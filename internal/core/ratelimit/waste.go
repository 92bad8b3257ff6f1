package ratelimit

import (
	"cmp"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// A claimed message has used its token even if the consumer gives it back without calling a handler. This file bounds how
// many tokens one response can lose in that way.

const (
	// followerShare is the part of a burst, as a divisor, that a response may spend on one ordered key.
	followerShare = 100
	// lookaheadShare is the part of a key's tokens, as a divisor, that a response may spend ahead of the handlers. It is larger
	// than followerShare, because handlers turn slow less often than they fail.
	lookaheadShare = 25
	// maxLookaheadDelay is the longest that a message which is given back may have to wait for its key's next token.
	maxLookaheadDelay = time.Minute
)

// Interval returns the average time between two deliveries under a limit, or 0. It ignores a limit that refills within a
// second, because messages that are claimed and released then cost little, and small claims would cost throughput.
func Interval(limit record.RateLimit) time.Duration {
	if !limit.IsSet() || float64(limit.Burst)*limit.Period.Seconds() <= float64(limit.Deliveries) {
		return 0
	}
	return limit.Period / time.Duration(limit.Deliveries)
}

// rate returns the tokens that a limit refills in a second, or 0 if it is not set.
func rate(limit record.RateLimit) float64 {
	if !limit.IsSet() {
		return 0
	}
	return float64(limit.Deliveries) / limit.Period.Seconds()
}

// MessagesPerOrderedKey returns how many messages of one key a response may have under the rate limits of a subscription that
// is ordered by key, or 0 for any number. When a message fails, the consumer gives back the later ones of its key.
func MessagesPerOrderedKey(sub *record.Subscription) (n int) {
	for _, limit := range []record.RateLimit{sub.RateLimit, sub.RateLimitPerKey} {
		if sub.OrderedByKey() && Interval(limit) > 0 {
			allowed := max(1, int(rate(limit)), limit.Burst/followerShare)
			n = min(cmp.Or(n, allowed), allowed)
		}
	}
	return n
}

// LookaheadPerKey returns how many messages of a key with the given tokens a response may have, once it has a message for each
// free slot of its consumer. The consumer gives such messages back if its handlers turn slow.
func LookaheadPerKey(limit record.RateLimit, tokens int) int {
	switch interval := Interval(limit); {
	case interval == 0:
		return tokens
	case tokens == 1 && interval > maxLookaheadDelay:
		return 0
	}
	return max(1, int(rate(limit)), tokens/lookaheadShare)
}
