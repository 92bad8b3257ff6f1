package trigger

import (
	"context"

	"github.com/spillway-mq/spillway/internal/engine/ratelimit"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Claims enforce a subscription's rate limits. This file adapts a dispatcher's waits and batches to them.

// nextToken returns when the subscription's total limit allows another claim, or 0 unless it is known to be used up.
func (d *dispatcher) nextToken(now queue.Millis) queue.Millis {
	return d.Consume.Rates.EmptyUntil(d.sub, ratelimit.Total, now)
}

// distantToken is like nextToken, but returns 0 if the dispatcher should wait for the token. A function, whose time is
// billed, leaves the wait to the next tick if the burst can hold all tokens until then.
func (d *dispatcher) distantToken(now queue.Millis) queue.Millis {
	at, limit := d.nextToken(now), d.sub.RateLimit
	burstLasts := float64(limit.Burst-1)*limit.Period.Seconds() >= horizon.Seconds()*float64(limit.Deliveries)
	if !beforeNextTick(at, now) || d.stop == nil && burstLasts && at.Sub(now) > recheckInterval {
		return at
	}
	return 0
}

// tokenIsUnneeded reports whether a function that has found nothing to claim would wait for a token although no message
// is left. A claim without tokens cannot tell, because it reads nothing. A backlog is read only once for each token.
func (d *dispatcher) tokenIsUnneeded(ctx context.Context) bool {
	now := d.Clock.Millis()
	at := d.nextToken(now)
	if d.stop != nil || at <= now.Add(linger) || at == d.neededToken || beforeNextTick(d.nextDelayed, now) {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, recheckInterval)
	defer cancel()
	if b, err := d.Backlog.TotalBacklog(ctx, d.m, d.sub); err == nil && b.Settled {
		return true
	}
	d.neededToken = at
	return false
}

// batchSize returns the largest batch for a subscription's trigger. With a rate limit and a single delivery, nothing could
// save the good messages of a failed batch: its parts would exceed the limit, and there is no retry. Topics are exempt,
// because a failed append delivers nothing.
func batchSize(sub *record.Subscription) int {
	if sub.HasRateLimit() && sub.Exhausted(1) && !appendsToTopic(&sub.Trigger.TriggerConfig) {
		return 1
	}
	return sub.Trigger.BatchSize
}
