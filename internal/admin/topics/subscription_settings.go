package topics

import (
	"cmp"
	"strconv"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// SubscriptionConfig is the configuration of a subscription. CreateSubscription replaces a VisibilityTimeout and a
// MaxInFlight of 0 by defaults.
type SubscriptionConfig = record.SubscriptionConfig

// SubscriptionDefaults returns the default config of a subscription.
func SubscriptionDefaults() SubscriptionConfig {
	return SubscriptionConfig{VisibilityTimeout: queue.DefaultVisibilityTimeout, MaxInFlight: queue.DefaultMaxInFlight}
}

// SubscriptionSettings is the table of a subscription's settings, with the fields of c and api. The ordering, the start and the
// completion topic are not in it, because they are fixed at creation. Help and `subscription show` list the settings in this order.
func SubscriptionSettings(c *SubscriptionConfig, api *wire.SubscriptionConfig) []Setting {
	return []Setting{{
		Name: "visibility_timeout", Field: seconds(&c.VisibilityTimeout, &api.VisibilityTimeout), Reset: queue.DefaultVisibilityTimeout.String(),
		Group: GroupRetries, FollowsCode: true, Usage: "how long claimed messages are hidden from other consumers (default 30s)",
	}, {
		Name: "max_deliveries", Field: plain(&c.MaxDeliveries, &api.MaxDeliveries), ZeroMeans: "unlimited", Reset: "0",
		Group: GroupRetries, FollowsCode: true, Usage: "number of deliveries after which a message moves to --dead-letter-topic; 0 = no limit",
	}, {
		Name: "dead_letter_topic", Field: plain(&c.DeadLetterTopic, &api.DeadLetterTopic),
		Group: GroupRetries, Usage: "`topic` that receives messages after --max-deliveries failed deliveries",
	}, {
		Name: "backoff", Field: secondsList(&c.Backoff, &api.Backoff), ZeroMeans: none,
		Group: GroupRetries, FollowsCode: true, Usage: "retry `delays` after the first, second, … failed delivery, as in 1s,10s,5m",
	}, {
		Name: "backoff_jitter", Field: plain(&c.BackoffJitter, &api.BackoffJitter), Optional: true, Advisory: true, Reset: "0",
		Group: GroupRetries, FollowsCode: true, Usage: "shorten each retry delay by a random `fraction` up to this one, from 0 to 1",
	}, {
		Name: "result_topic", Field: plain(&c.ResultTopic, &api.ResultTopic), Optional: true,
		Group: GroupResults, Usage: "`topic` that receives the results of the jobs",
	}, {
		Name: "result_lookup", Field: seconds(&c.ResultLookup, &api.ResultLookup), Optional: true, ZeroMeans: "off", Reset: "0",
		Group: GroupResults, Usage: "how long a result can be looked up by its job's ID, from 1m to 30d; 0 = no lookups",
	}, {
		Name: "max_in_flight", Field: plain(&c.MaxInFlight, &api.MaxInFlight), Reset: strconv.Itoa(queue.DefaultMaxInFlight),
		Group: GroupLimits, FollowsCode: true, Usage: "maximum number of messages claimed at once, per segment (default 20000)",
	}, {
		Name: "max_in_flight_per_key", Field: plain(&c.MaxInFlightPerKey, &api.MaxInFlightPerKey), Optional: true, ZeroMeans: "unlimited", Reset: "0",
		Group: GroupLimits, FollowsCode: true, Usage: "maximum number of messages of one key claimed at once; 0 = no limit",
	}, {
		Name: "rate_limit", Field: rateLimit(&c.RateLimit, &api.RateLimit), Optional: true, ZeroMeans: "off", Reset: "off",
		Group: GroupLimits, FollowsCode: true, Usage: "maximum `rate` of deliveries to all consumers together: 100/s, 5/10s, 1000/hour, or off",
	}, {
		Name: "rate_limit_per_key", Field: rateLimit(&c.RateLimitPerKey, &api.RateLimitPerKey), Optional: true, ZeroMeans: "off", Reset: "off",
		Group: GroupLimits, FollowsCode: true, Usage: "maximum `rate` of deliveries of each key, or off",
	}, {
		Name: "fair", Field: plain(&c.Fair, &api.Fair), Optional: true, Reset: "false",
		Group: GroupLimits, FollowsCode: true, Usage: "keep a key with a large backlog from delaying other keys",
	}, {
		Name: "filter", Field: plain(&c.Filter, &api.Filter), Optional: true, AlwaysCompared: true,
		Group: GroupSelection, Usage: "deliver only messages whose headers match this `term`: kind=new, kind!=old, kind^=re, size=1..5, kind, !kind, or JSON; " +
			`may be repeated; "" matches all`,
	}, {
		Name: "max_latency", Field: seconds(&c.MaxLatency, &api.MaxLatency), Optional: true, Advisory: true, ZeroMeans: "default", Reset: "0",
		ZeroEquals: queue.Plain(queue.DefaultMaxLatency.Seconds()), FollowsCode: true,
		Group: GroupMonitoring, Usage: "how long a message may take from becoming due until it is finished, before the status reports an error; 0 = the default (15m)",
	}}
}

// fixedSettings has the rows of the settings that are fixed at creation, for the comparison with an existing subscription.
func fixedSettings(c *SubscriptionConfig, api *wire.SubscriptionConfig) []Setting {
	return []Setting{
		{Name: "ordering", Field: choice(&c.Ordering, &api.Ordering, wire.OrderingNone), AlwaysCompared: true},
		{Name: "completion_topic", Field: plain(&c.CompletionTopic, &api.CompletionTopic), Optional: true},
	}
}

// ExportSubscriptionConfig returns a subscription's config as responses have it, without the start.
func ExportSubscriptionConfig(c *SubscriptionConfig) (api wire.SubscriptionConfig) {
	exportSettings(SubscriptionSettings(c, &api))
	api.Ordering = new(cmp.Or(string(c.Ordering), wire.OrderingNone))
	if c.CompletionTopic != "" {
		api.CompletionTopic = new(c.CompletionTopic)
	}
	return api
}

// NewSubscriptionConfig returns the validated and normalized config of a new subscription. It ignores p.Start.
//
// Errors: Invalid, with the field named as in the API.
func NewSubscriptionConfig(p wire.SubscriptionConfig) (SubscriptionConfig, error) {
	c := SubscriptionDefaults()
	if p.Ordering != nil && *p.Ordering != wire.OrderingNone {
		c.Ordering = record.Ordering(cmp.Or(*p.Ordering, `""`)) // as in choice
	}
	if p.CompletionTopic != nil {
		c.CompletionTopic = *p.CompletionTopic
	}
	applySettings(SubscriptionSettings(&c, &p))
	return normalizeSubscription(c)
}

// normalizeSubscription validates a config and returns its canonical form, with durations rounded to milliseconds. It
// does not check that the dead-letter topic exists. Errors are Invalid and name the field as the API does.
func normalizeSubscription(c SubscriptionConfig) (SubscriptionConfig, error) {
	if c.MaxLatency != 0 {
		c.MaxLatency = c.MaxLatency.Round(time.Millisecond)
		if err := queue.Within("max_latency", c.MaxLatency, queue.MinMaxLatency, queue.MaxMaxLatency); err != nil {
			return c, err
		}
	}
	if valid := c.BackoffJitter >= 0 && c.BackoffJitter <= 1; !valid {
		return c, queue.Invalid("backoff_jitter", 1, "must be a fraction from 0 to 1")
	}
	if len(c.Backoff) > queue.MaxBackoffSteps {
		return c, queue.Invalid("backoff", queue.MaxBackoffSteps, "has more than %d steps", queue.MaxBackoffSteps)
	}
	c.VisibilityTimeout = c.VisibilityTimeout.Round(time.Millisecond)
	var steps []time.Duration
	for i, d := range c.Backoff {
		steps = append(steps, d.Round(time.Millisecond))
		if err := queue.Within("backoff["+strconv.Itoa(i)+"]", steps[i], 0, queue.MaxVisibilityTimeout); err != nil {
			return c, err
		}
	}
	c.Backoff = steps
	if c.Filter.IsZero() {
		c.Filter = queue.Filter{}
	}
	err := cmp.Or(
		queue.Within("visibility_timeout", c.VisibilityTimeout, queue.MinVisibilityTimeout, queue.MaxVisibilityTimeout),
		queue.Whole("max_in_flight", c.MaxInFlight, 1, queue.MaxMaxInFlight),
		queue.Whole("max_deliveries", c.MaxDeliveries, 0, queue.MaxDeliveries),
		queue.Whole("max_in_flight_per_key", c.MaxInFlightPerKey, 0, queue.MaxMaxInFlightPerKey),
		c.Filter.Headers.Validate("filter.headers"),
		normalizeRateLimit("rate_limit", &c.RateLimit),
		normalizeRateLimit("rate_limit_per_key", &c.RateLimitPerKey),
		normalizeResults(&c),
	)
	switch {
	case err != nil:
		return c, err
	case c.Ordering != record.OrderingNone && c.Ordering != record.OrderingKey:
		return c, queue.Invalid("ordering", nil, "must be none or key")
	case c.MaxDeliveries > 0 && c.DeadLetterTopic == "":
		return c, queue.Invalid("dead_letter_topic", nil,
			"is required with max_deliveries: it receives the messages that have used up their deliveries")
	case c.MaxDeliveries == 0 && c.DeadLetterTopic != "":
		return c, queue.Invalid("max_deliveries", nil, "is required with dead_letter_topic")
	case c.DeadLetterTopic != "":
		return c, queue.ValidateTopicName("dead_letter_topic", c.DeadLetterTopic)
	}
	return c, nil
}

// normalizeResults is the part of normalizeSubscription for results and the completion.
func normalizeResults(c *SubscriptionConfig) error {
	if c.ResultLookup != 0 {
		c.ResultLookup = c.ResultLookup.Round(time.Millisecond)
		if err := queue.Within("result_lookup", c.ResultLookup, queue.MinResultLookup, queue.MaxResultLookup); err != nil {
			return err
		}
		if c.ResultTopic == "" {
			return queue.Invalid("result_topic", nil, "is required with result_lookup")
		}
	}
	if c.ResultTopic != "" {
		if err := queue.ValidateTopicName("result_topic", c.ResultTopic); err != nil {
			return err
		}
	}
	if c.CompletionTopic != "" {
		return queue.ValidateTopicName("completion_topic", c.CompletionTopic)
	}
	return nil
}

// ParseMaxLatency validates a reader group's max_latency in seconds, by the rules for that of a subscription.
func ParseMaxLatency(seconds float64) (time.Duration, error) {
	c, err := NewSubscriptionConfig(wire.SubscriptionConfig{MaxLatency: &seconds})
	return c.MaxLatency, err
}
