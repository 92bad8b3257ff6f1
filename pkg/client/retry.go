package client

import (
	"cmp"
	"context"
	mathrand "math/rand/v2"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// RetryPolicy controls how often and how soon a failed request is retried. Zero fields take the defaults, and negative
// ones are invalid.
type RetryPolicy struct {
	// Attempts is the maximum number of attempts per request, including the first. Default: 5; 1 disables retries. A
	// Producer retries until its DeliveryTimeout instead.
	Attempts int
	// MinDelay and MaxDelay bound the delay before a retry, which doubles each time. Jitter then reduces it by up to
	// half. Defaults: 50 ms and 5 s. A longer Retry-After from the server takes precedence.
	MinDelay, MaxDelay time.Duration
	// AttemptTimeout limits one attempt, in addition to the wait of a long poll. It does not apply to transfers.
	// Default: 30 s, which is longer than the server takes for a commit.
	AttemptTimeout time.Duration
	// StallTimeout aborts an attempt to upload or download a body when no byte has moved for this long. Time in which the
	// application does not read or supply bytes does not count. Nothing limits the duration of a transfer: the count of
	// Attempts restarts whenever it makes progress. Once it has received a byte or stored a part, it also retries for at least
	// twice StallTimeout, unless Attempts is 1. Default: 30 s.
	StallTimeout time.Duration
}

const (
	defaultAttempts       = 5
	defaultMinDelay       = 50 * time.Millisecond
	defaultMaxDelay       = 5 * time.Second
	defaultAttemptTimeout = 30 * time.Second
	defaultStallTimeout   = 30 * time.Second
)

func (p RetryPolicy) withDefaults() (RetryPolicy, error) {
	if p.Attempts < 0 || p.MinDelay < 0 || p.MaxDelay < 0 || p.AttemptTimeout < 0 || p.StallTimeout < 0 {
		return p, queue.Invalid("retry", 0, "must not be negative")
	}
	p.Attempts = cmp.Or(p.Attempts, defaultAttempts)
	p.MinDelay = cmp.Or(p.MinDelay, defaultMinDelay)
	p.MaxDelay = max(cmp.Or(p.MaxDelay, defaultMaxDelay), p.MinDelay)
	p.AttemptTimeout = cmp.Or(p.AttemptTimeout, defaultAttemptTimeout)
	p.StallTimeout = cmp.Or(p.StallTimeout, defaultStallTimeout)
	return p, nil
}

// retryDelay returns how long to wait after the given number of failed attempts, which must be at least 1.
func (c *Client) retryDelay(failed int, err error) time.Duration {
	d := c.retry.MaxDelay
	if shift := failed - 1; shift < 32 && c.retry.MinDelay<<shift>>shift == c.retry.MinDelay {
		d = min(d, c.retry.MinDelay<<shift)
	}
	return max(c.jitter.half(d), retryAfterOf(err))
}

// withRetries calls attempt until it succeeds, fails with an error that is not retryable, has been called maxAttempts
// times (0 for no limit), or ctx ends. idempotent is as for retryable. maybeApplied reports whether an attempt before
// the last one may have taken effect.
func (c *Client) withRetries(ctx context.Context, maxAttempts int, idempotent bool, attempt func() error) (maybeApplied bool, err error) {
	return c.retryIf(ctx, maxAttempts, func(err error) bool { return retryable(err, idempotent) }, attempt)
}

// retryIf is withRetries for the errors that retry accepts.
func (c *Client) retryIf(ctx context.Context, maxAttempts int, retry func(error) bool, attempt func() error) (maybeApplied bool, err error) {
	for failed := 1; ; failed++ {
		err = attempt()
		// With a single address, the proxy has refused the earlier attempts too.
		if maybeApplied && c.endpoints.several() && isRefusedAsTooLarge(err) {
			return true, refusedAfterUnknownOutcome(err)
		}
		if err == nil || failed == maxAttempts || !retry(err) {
			return maybeApplied, err
		}
		maybeApplied = maybeApplied || ambiguous(err) && !wasCutOff(err)
		if !sleep(ctx, c.retryDelay(failed, err)) {
			return maybeApplied, err
		}
	}
}

// jitter shortens delays by a random amount of up to half, so that clients that failed together do not retry together.
type jitter struct {
	mu   sync.Mutex // guards rand
	rand *mathrand.Rand
}

func (j *jitter) half(d time.Duration) time.Duration {
	j.mu.Lock()
	defer j.mu.Unlock()
	return d/2 + time.Duration(j.rand.Int64N(int64(d/2)+1))
}

// index returns a random index of a slice of length n.
func (j *jitter) index(n int) int {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.rand.IntN(n)
}

// slot returns a random slot in r.
func (j *jitter) slot(r queue.SlotRange) queue.Slot {
	j.mu.Lock()
	defer j.mu.Unlock()
	return queue.Slot(r.Lo + j.rand.Uint32N(r.Len()))
}

// sleep waits for d, and returns false if ctx ends first. If the deadline of ctx is less than d away, it returns false
// immediately.
func sleep(ctx context.Context, d time.Duration) bool {
	if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) <= d {
		return false
	}
	if d <= 0 {
		return ctx.Err() == nil
	}
	return sleepUntilDone(ctx, d)
}

// sleepUntilDone waits for d, and returns false if ctx ends first.
func sleepUntilDone(ctx context.Context, d time.Duration) bool {
	return queue.Backoff{First: d, Last: d}.Wait(ctx, 0, nil) == nil
}
