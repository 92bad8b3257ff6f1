package resourceflag

import (
	"math"
	"strings"

	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/setting"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Subscription holds the flags of a subscription's config.
type Subscription struct {
	visibility, maxLatency     units.Duration
	maxDeliveries, maxInFlight int
	deadLetter, start, backoff string
	jitter                     float64
	ordering                   string
	filter                     []string
	fair                       bool
	perKey                     int
	rate, ratePerKey           rateLimit
}

// Register adds the flags to fs.
func (f *Subscription) Register(fs *pflag.FlagSet) {
	fs.Var(&f.visibility, "visibility-timeout", "how long claimed messages are hidden from other consumers (default 30s)")
	fs.IntVar(&f.maxDeliveries, "max-deliveries", 0, "number of deliveries after which a message moves to --dead-letter-topic; 0 = no limit")
	fs.StringVar(&f.deadLetter, "dead-letter-topic", "", "`topic` that receives messages after --max-deliveries failed deliveries")
	fs.IntVar(&f.maxInFlight, "max-in-flight", 0, "maximum number of messages claimed at once, per segment (default 20000)")
	fs.StringVar(&f.backoff, "backoff", "", "retry `delays` after the first, second, … failed delivery, as in 1s,10s,5m")
	fs.Float64Var(&f.jitter, "backoff-jitter", 0, "shorten each retry delay by a random `fraction` up to this one, from 0 to 1")
	fs.StringArrayVar(&f.filter, "filter", nil,
		"deliver only messages whose headers match this `term`: kind=new, kind!=old, kind^=re, size=1..5, kind, !kind, or JSON; "+
			"may be repeated; \"\" matches all")
	fs.BoolVar(&f.fair, "fair", false, "keep a key with a large backlog from delaying other keys")
	fs.IntVar(&f.perKey, "max-in-flight-per-key", 0, "maximum number of messages of one key claimed at once; 0 = no limit")
	fs.Var(&f.maxLatency, "max-latency",
		"how long a message may take from becoming due until it is finished, before the status reports an error; 0 = the default (15m)")
	f.rate.register(fs, "rate-limit", "rate-burst", "maximum `rate` of deliveries to all consumers together: 100/s, 5/10s, 1000/hour, or off")
	f.ratePerKey.register(fs, "rate-limit-per-key", "rate-burst-per-key", "maximum `rate` of deliveries of each key, or off")
}

// RegisterFixed adds the flags that can be set only when a subscription is created.
func (f *Subscription) RegisterFixed(fs *pflag.FlagSet) {
	fs.StringVar(&f.start, "start", "", "where to start: earliest, latest, a time or how long ago (default earliest)")
	fs.StringVar(&f.ordering, "ordering", "", "delivery order: none, or key for in-order delivery within each key (default none)")
}

// Config returns the settings whose flags were set. The other fields are nil.
func (f *Subscription) Config(env Environment, fs *pflag.FlagSet) (client.SubscriptionConfig, error) {
	c := client.SubscriptionConfig{
		VisibilityTimeout: f.visibility.Seconds(), MaxLatency: f.maxLatency.Seconds(), BackoffJitter: setting.IfSet(fs, "backoff-jitter", &f.jitter),
		MaxDeliveries: setting.IfSet(fs, "max-deliveries", &f.maxDeliveries), DeadLetterTopic: setting.IfSet(fs, "dead-letter-topic", &f.deadLetter),
		MaxInFlight: setting.IfSet(fs, "max-in-flight", &f.maxInFlight),
		Fair:        setting.IfSet(fs, "fair", &f.fair), MaxInFlightPerKey: setting.IfSet(fs, "max-in-flight-per-key", &f.perKey),
	}
	if fs.Changed("filter") {
		filter, err := queue.ParseFilter(f.filter)
		if err != nil {
			return c, exit.Usagef("--filter: %s", strings.TrimLeft(strings.TrimPrefix(exit.Line(err, ""), "filter"), ".: "))
		}
		c.Filter = &filter
	}
	if math.IsNaN(f.jitter) || math.IsInf(f.jitter, 0) { // JSON cannot carry these to the server
		return c, exit.Usagef("--backoff-jitter must be a fraction from 0 to 1")
	}
	if fs.Changed("backoff") {
		steps := []float64{}
		for word := range strings.SplitSeq(f.backoff, ",") {
			if f.backoff == "" {
				break
			}
			d, err := units.ParseDuration(strings.TrimSpace(word))
			if err != nil {
				return c, exit.Usagef("--backoff: %w", err)
			}
			steps = append(steps, d.Seconds())
		}
		c.Backoff = &steps
	}
	if f.ordering != "" {
		c.Ordering = &f.ordering
	}
	if f.start != "" {
		p, err := env.ParsePosition("--start", f.start)
		if err != nil {
			return c, err
		}
		c.Start = &p
	}
	var err error
	if c.RateLimit, err = f.rate.config(fs); err != nil {
		return c, err
	}
	c.RateLimitPerKey, err = f.ratePerKey.config(fs)
	return c, err
}

// FilterConsequence is the notice for a change of which ReplacesFilter is true.
const FilterConsequence = "messages that the previous filter has skipped are not delivered without a seek"

// ReplacesFilter reports whether patch changes or removes an existing filter.
func ReplacesFilter(old, patch client.SubscriptionConfig) bool {
	return old.Filter != nil && len(old.Filter.Headers) > 0 && patch.Filter != nil && patch.Filter.Headers.String() != old.Filter.Headers.String()
}
