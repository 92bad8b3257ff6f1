package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// Rates is the element of Options.Often that gives subscriptions rate limits, and adds, changes and removes them during the
// run. It applies to the queue and triggers workloads. The checks are in rates_model.go.
const Rates = "rates"

// longRatePeriod is longer than a drain waits, so messages behind such a limit arrive only if a change of the limit wakes them.
const longRatePeriod = 24 * time.Hour

// addRates adds the actions for a run with rate limits.
func (l *workload) addRates() {
	l.actions = slices.Concat(l.actions, []action{{"change-rate", 10, false, (*workload).changeRate}})
}

// drawRateSettings draws the limits with which a subscription is created.
func (l *workload) drawRateSettings(c *record.SubscriptionConfig) {
	c.RateLimit = l.drawRate(4)
	if c.TracksKeys() || l.w.rng.IntN(3) == 0 { // the others first collect leaves by offset
		c.RateLimitPerKey = l.drawRate(1)
	}
}

// drawRate draws a limit whose rate and burst grow with scale, or no limit.
func (l *workload) drawRate(scale int) record.RateLimit {
	rng := l.w.rng
	if rng.IntN(3) == 0 {
		return record.RateLimit{}
	}
	return record.RateLimit{
		Deliveries: 1 + rng.IntN(3*scale), Burst: 1 + rng.IntN(4*scale),
		Period: pick(l, []time.Duration{300 * time.Millisecond, time.Second, 7 * time.Second}),
	}
}

// changeRate adds, changes or removes a limit. It prefers to add a limit for each key where there are leaves by offset.
func (l *workload) changeRate() bool {
	s, rng := l.busySub(), l.w.rng
	sub := l.storedSub(s)
	if sub == nil {
		return false
	}
	total, perKey := l.drawRate(4), l.drawRate(1)
	if perKey.IsSet() && rng.IntN(4) == 0 {
		perKey.Period = longRatePeriod
	}
	switch n := rng.IntN(8); {
	case n == 0:
		return l.setRates(s, wireRate(total), nil)
	case n == 1, !sub.TracksKeys() && l.w.model.hasOffsetLeaves(sub):
		return l.setRates(s, nil, wireRate(perKey))
	}
	return false // a limit must last for a while to be checked
}

func wireRate(l record.RateLimit) *wire.RateLimit {
	return &wire.RateLimit{Deliveries: l.Deliveries, Period: l.Period.Seconds(), Burst: l.Burst}
}

// setRates starts an update of the limits that are not nil.
func (l *workload) setRates(s *subSpec, total, perKey *wire.RateLimit) bool {
	what := fmt.Sprintf("change-rate %s/%s: %+v, per key %+v", s.topic.name, s.name, total, perKey)
	return l.call(what, func(ctx context.Context, sys *system.System) error {
		_, err := sys.Topics.UpdateSubscription(ctx, s.topic.name, s.name, wire.SubscriptionConfig{RateLimit: total, RateLimitPerKey: perKey})
		return err
	}, nil)
}

// shortenLongRates prepares the drain, which runs under all other limits. It also repeats the limits that stay, as a client
// must after an update has failed.
func (l *workload) shortenLongRates() {
	for _, t := range l.topics {
		for _, sub := range l.subs(t.name) {
			limit := sub.RateLimitPerKey
			if limit.Period == longRatePeriod {
				limit = l.drawRate(1)
			}
			l.setRates(&subSpec{topic: t, name: sub.Name}, nil, wireRate(limit))
			l.w.runUntilIdle()
		}
	}
}

// claimsAsFIFO reports whether the consumers of a subscription claim as those of an SQS FIFO queue do.
func (w *world) claimsAsFIFO(sub string) bool {
	if w.opts.Workload == starvationWorkload {
		return w.starvationRule() == fifoRule
	}
	if w.distributes() {
		return w.backlogKind() == fifoBacklog
	}
	return w.frequent(Rates) && w.triggers == nil && hash(fmt.Sprint(w.opts.Seed), sub)%2 == 0
}

func rateMutations() []Mutation {
	onBuckets := func(name, rule string, change func(meta.Put, *record.RateBuckets) meta.Op) Mutation {
		m := mutateOps(name, func(p meta.Put, _ *rand.Rand) meta.Op {
			if buckets, ok := p.Record.(*record.RateBuckets); ok {
				return change(p, buckets)
			}
			return p
		})
		m.Rule, m.Often = rule, []string{Rates, Floods}
		return m
	}
	return []Mutation{
		onBuckets("tokens are taken at any version", ruleRate, func(p meta.Put, _ *record.RateBuckets) meta.Op {
			p.If = meta.Any()
			return p
		}),
		onBuckets("the tokens of keys are not stored", ruleRatePerKey, func(p meta.Put, buckets *record.RateBuckets) meta.Op {
			if buckets.Number != 0 {
				return nil
			}
			return p
		}),
	}
}
