package reconcile

import (
	"cmp"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/config/resourceflag"
	"github.com/spillway-mq/spillway/pkg/client"
)

// changedRateLimit returns the declared limit with its defaults, or nil if it equals the current one. A patch must omit an
// unchanged limit, because the server waits for all caches after a patch that has one.
func changedRateLimit(current, declared *client.RateLimit) *client.RateLimit {
	config, err := topics.NewSubscriptionConfig(client.SubscriptionConfig{RateLimit: declared})
	if declared == nil || err != nil {
		return declared // the server reports an invalid limit
	}
	limit := config.RateLimit
	want := client.RateLimit{Deliveries: limit.Deliveries, Period: limit.Period.Seconds(), Burst: limit.Burst}
	if want == *cmp.Or(current, new(client.RateLimit)) {
		return nil
	}
	return &want
}

// subscriptionDifferences is differences for a patch whose rate limits come from changedRateLimit.
func (r *resource) subscriptionDifferences(current, patch client.SubscriptionConfig) []string {
	others := patch
	others.RateLimit, others.RateLimitPerKey = nil, nil
	changes := r.configDifferences(current, others)
	add := func(key string, have, want *client.RateLimit) {
		if want != nil {
			changes = append(changes, key+": "+resourceflag.FormatRateLimit(have)+" -> "+resourceflag.FormatRateLimit(want))
		}
	}
	add("rate-limit", current.RateLimit, patch.RateLimit)
	add("rate-limit-per-key", current.RateLimitPerKey, patch.RateLimitPerKey)
	return changes
}
