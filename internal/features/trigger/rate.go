package trigger

import (
	"context"

	"github.com/spillway-mq/spillway/internal/core/ratelimit"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// rateWaiter adapts a dispatcher's waits to the subscription's rate limits, which the claims enforce.
type rateWaiter struct {
	service *Service
	view    *triggerView
	// billed is set in a function, which pays for the time that it waits.
	billed bool
	// neededToken is the time of a token for which messages are known to wait.
	neededToken queue.Millis
}

// nextToken returns when the subscription's total limit allows another claim, or 0 unless it is known to be used up.
func (r *rateWaiter) nextToken(now queue.Millis) queue.Millis {
	return r.service.Consume.Rates.EmptyUntil(r.view.sub, ratelimit.Total, now)
}

// distantToken is like nextToken, but returns 0 if the dispatcher should wait for the token. A function, whose time is
// billed, leaves the wait to the next tick if the burst can hold all tokens until then.
func (r *rateWaiter) distantToken(now queue.Millis) queue.Millis {
	at, limit := r.nextToken(now), r.view.sub.RateLimit
	burstLasts := float64(limit.Burst-1)*limit.Period.Seconds() >= horizon.Seconds()*float64(limit.Deliveries)
	if !beforeNextTick(at, now) || r.billed && burstLasts && at.Sub(now) > recheckInterval {
		return at
	}
	return 0
}

// tokenIsUnneeded reports whether a function that has found nothing to claim would wait for a token although no message
// is left. A claim without tokens cannot tell, because it reads nothing. A backlog is read only once for each token.
func (r *rateWaiter) tokenIsUnneeded(ctx context.Context, nextDelayed queue.Millis) bool {
	now := r.service.Clock.Millis()
	at := r.nextToken(now)
	// A nextDelayed in the past may have been delivered since. If not, the final poll finds it.
	if !r.billed || at <= now.Add(linger) || at == r.neededToken || unexpired(nextDelayed, now) {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, recheckInterval)
	defer cancel()
	if b, err := r.service.Backlog.TotalBacklog(ctx, r.view.m, r.view.sub); err == nil && b.Settled {
		return true
	}
	r.neededToken = at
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
