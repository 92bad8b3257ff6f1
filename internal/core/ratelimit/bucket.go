package ratelimit

import (
	"math"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// token is one delivery, in the unit of record.RateBucket.Used.
	token = 1_000_000
	// lateCredit is how late a claim may be for a full bucket without losing the refill of that time, up to half a token.
	// Otherwise a burst of 1 would lose the latency of every claim.
	lateCredit = 50 * time.Millisecond
	// batchWait is how long an empty bucket of a high rate collects tokens, so that claims do not take one message each.
	batchWait = 20 * time.Millisecond
	// maxWakeWindow limits bucket.wakeWindow.
	maxWakeWindow = 50 * time.Millisecond
)

// Slack returns how late a claim may be for the next token of an empty bucket without losing any, up to a maximum.
func Slack(limit record.RateLimit, maximum time.Duration) time.Duration {
	seconds := lateCredit.Seconds() + float64(limit.Burst-1)/rate(limit)
	return time.Duration(min(seconds, maximum.Seconds()) * float64(time.Second))
}

// bucket is a token bucket under a limit.
type bucket struct {
	record.RateBucket
	limit record.RateLimit
}

// refillPerMilli returns the rate in the unit of Used.
func (b bucket) refillPerMilli() float64 {
	return float64(b.limit.Deliveries) * token / float64(b.limit.Period.Milliseconds())
}

func (b bucket) refillIn(d time.Duration) int64 {
	return int64(float64(d.Milliseconds()) * b.refillPerMilli())
}

func (b bucket) capacity() int64 { return int64(b.limit.Burst) * token }

// wakeWindow returns the span within which keys that get a token are due together, so that their claims share commits. It is a
// small part of the time between two tokens.
func (b bucket) wakeWindow() time.Duration {
	if b.Key == Total {
		return 0
	}
	return min(maxWakeWindow, b.limit.Period/time.Duration(10*max(1, b.limit.Deliveries)))
}

// credit returns the lateCredit, extended by the delay that the wakeWindow may cause.
func (b bucket) credit() time.Duration { return lateCredit + b.wakeWindow() }

// used returns what is missing from the bucket. It is negative during the credit. If another process's clock is
// ahead, now can be before At, and then more is missing: no span of time is credited twice.
func (b bucket) used(now queue.Millis) int64 {
	used := math.Ceil(float64(min(b.Used, b.capacity())) - float64(now-b.At)*b.refillPerMilli())
	if used < -float64(b.refillIn(b.credit())) || b.At == 0 {
		return 0
	}
	return int64(min(max(used, -token/2), math.MaxInt64/2))
}

// threshold returns the amount below which the bucket counts as empty.
func (b bucket) threshold() int64 {
	return max(1, min(b.capacity()/2, b.refillIn(batchWait))/token) * token
}

// available returns the number of tokens that a claim may take.
func (b bucket) available(now queue.Millis) int {
	if amount := b.capacity() - b.used(now); amount >= b.threshold() {
		return int(amount / token)
	}
	return 0
}

// tokens returns the whole tokens at a time, even if they are below the threshold. The result may be negative.
func (b bucket) tokens(at queue.Millis) int { return int((b.capacity() - b.used(at)) / token) }

// take returns the state after n tokens have been taken.
func (b bucket) take(n int, now queue.Millis) record.RateBucket {
	return record.RateBucket{Key: b.Key, Used: b.used(now) + int64(n)*token, At: now}
}

// timeOf returns when the bucket will hold an amount.
func (b bucket) timeOf(amount int64) queue.Millis {
	missing := min(b.Used, b.capacity()) - (b.capacity() - amount)
	return b.At + queue.Millis(math.Ceil(float64(missing)/b.refillPerMilli()))
}

// due returns when a claim should return to an empty bucket.
func (b bucket) due() queue.Millis {
	window := queue.Millis(max(1, b.wakeWindow().Milliseconds()))
	return (b.timeOf(b.threshold()) + window - 1) / window * window
}

// obsoleteAt returns from when the bucket equals one that was never used.
func (b bucket) obsoleteAt() queue.Millis { return b.timeOf(b.capacity()).Add(b.credit()) + 1 }
