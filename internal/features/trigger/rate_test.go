package trigger_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

func (f *fixture) setRateLimit(perKey bool, limit wire.RateLimit) {
	patch := wire.SubscriptionConfig{RateLimit: &limit}
	if perKey {
		patch = wire.SubscriptionConfig{RateLimitPerKey: &limit}
	}
	f.Must(f.Topics.UpdateSubscription(f.ctx, "t", "s", patch))
}

// limitRate sets a limit, and resets the observations when the dispatcher that this wakes has ended.
func (f *fixture) limitRate(perKey bool, limit wire.RateLimit) {
	f.setRateLimit(perKey, limit)
	f.after(10 * sec)
	f.locked(func() { f.observed = observed{} })
}

func TestRateLimitIsUsed(t *testing.T) {
	for _, c := range []struct {
		limit wire.RateLimit
		span  time.Duration
	}{
		{wire.RateLimit{Deliveries: 100, Period: 1, Burst: 100}, 10 * sec},
		{wire.RateLimit{Deliveries: 2, Period: 1, Burst: 2}, time.Minute},
		{wire.RateLimit{Deliveries: 10, Period: 60, Burst: 1}, 5 * time.Minute},
		{wire.RateLimit{Deliveries: 1, Period: 3600, Burst: 1}, 122 * time.Minute},
	} {
		for keys, perKey := range map[int]bool{1: false, 2: true} {
			s := setup{callTime: 20 * ms, timeLimit: 2 * time.Minute, awsLatency: true}
			inServerAndLambda(t, fmt.Sprint(c.limit, " per key ", perKey), s, func(f *fixture) {
				f.limitRate(perKey, c.limit)
				refill := keys * int(float64(c.limit.Deliveries)*c.span.Seconds()/c.limit.Period)
				allowed := refill + keys*c.limit.Burst
				for range 4 {
					f.sendInterleaved(allowed/3+keys, keys, "good")
				}
				f.runMinutes(int(c.span / time.Minute))
				seen := f.after(c.span % time.Minute)
				wantBetween(f, "handled", seen.handled, allowed-refill/20, allowed+refill/20)
				if c.span > time.Hour {
					wantBetween(f, "billed", seen.billed, 0, c.span/25)
				}
			})
		}
	}
}

func TestChangedRateLimitResumesTheTrigger(t *testing.T) {
	for _, perKey := range []bool{false, true} {
		for _, next := range []wire.RateLimit{{}, {Deliveries: 1000}} {
			inServerAndLambda(t, fmt.Sprint(next, " per key ", perKey), setup{}, func(f *fixture) {
				f.limitRate(perKey, wire.RateLimit{Deliveries: 1, Period: 3600})
				f.sendBodies(500, "k", "good")
				f.want("handled under the limit", f.after(20*sec).handled, 1)
				f.setRateLimit(perKey, next)
				f.want("handled after the change", f.after(sec).handled, 500)
				f.wantIdle(35*sec, 500) // at full speed the cursor gets leaves, whose index entries last as long as a claim
			})
		}
	}
}

func TestFunctionWaitsForATokenOnlyIfItHasMessages(t *testing.T) {
	simulate(t, setup{}, func(f *fixture) {
		f.limitRate(false, wire.RateLimit{Deliveries: 1, Period: 60})
		f.send(1)
		f.wantIdle(2*sec, 1)
		f.send(1)
		f.wantIdle(time.Minute, 2)
		f.produce(produce.Message{Body: []byte("late"), Delay: 10 * sec, HasDelay: true})
		f.wantIdle(time.Minute, 3)
	})
}

func TestCommitsDoNotKeepAFunctionWaitingForADistantToken(t *testing.T) {
	simulate(t, setup{}, func(f *fixture) {
		f.limitRate(false, wire.RateLimit{Deliveries: 1, Period: 3600})
		for range 400 {
			f.send(1)
			f.after(250 * ms)
		}
		seen := f.after(0)
		f.want("handled", seen.handled, 1)
		wantBetween(f, "events", seen.events, 2, 4)
		wantBetween(f, "billed", seen.billed, 0, 2*sec)
	})
}

func TestLargeBurstLeavesTheWaitToTheTick(t *testing.T) {
	simulate(t, setup{}, func(f *fixture) {
		f.limitRate(false, wire.RateLimit{Deliveries: 10, Period: 60, Burst: 12})
		f.send(100)
		f.after(sec)
		f.runMinutes(6)
		f.want("handled", f.after(0).handled, 12+5*10)
		wantBetween(f, "billed", f.after(0).billed, 0, 10*sec)
	})
}

func TestStalledTargetGetsNoMoreThanTheBurstAfterwards(t *testing.T) {
	inServerAndLambda(t, "stall", setup{trigger: trigger.Config{BatchSize: 1, Concurrency: 4}}, func(f *fixture) {
		f.limitRate(false, wire.RateLimit{Deliveries: 2})
		f.send(100)
		f.after(2 * sec)
		resume := time.Now().Add(6 * sec)
		f.setHandler(func(trigger.Batch) trigger.Result {
			time.Sleep(time.Until(resume))
			return trigger.Result{}
		})
		before := len(f.after(5900 * ms).calls)
		f.want("calls after the stall", len(f.after(300*ms).calls)-before, 2)
	})
}

func TestRateLimitHoldsThroughAnOutage(t *testing.T) {
	inServerAndLambda(t, "outage", setup{}, func(f *fixture) {
		f.limitRate(false, wire.RateLimit{Deliveries: 2, Burst: 10})
		f.setHandler(failing)
		f.send(1000)
		sent := 0
		for _, c := range f.after(5 * sec).calls {
			sent += c.size
		}
		wantBetween(f, "messages in failed calls", sent, 10, 20)
		f.setHandler(nil)
		before := f.after(20 * sec).handled
		wantBetween(f, "handled after the recovery", f.after(30*sec).handled-before, 59, 61)
	})
}

func TestRateLimitHoldsForFailuresWithASingleDelivery(t *testing.T) {
	s := setup{sub: topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"}}
	for _, perKey := range []bool{false, true} {
		inServerAndLambda(t, fmt.Sprint("per key ", perKey), s, func(f *fixture) {
			f.limitRate(perKey, wire.RateLimit{Deliveries: 1, Period: 3600, Burst: 10})
			f.setHandler(byBody)
			messages := slices.Repeat([]produce.Message{{Key: []byte("k"), Body: []byte("good")}}, 20)
			messages[4].Body = []byte("500")
			f.produce(messages...)
			seen, sent := f.after(20*sec), 0
			for _, c := range seen.calls {
				sent += c.size
			}
			f.want("messages in calls", sent, 10)
			f.want("handled", seen.handled, 9)
		})
	}
}

func TestForwardObeysTheRateLimit(t *testing.T) {
	for buckets, perKey := range map[int]bool{1: false, 3: true} { // numbered uses three keys
		simulateForward(t, setup{}, topics.Config{}, func(f *fixture) {
			f.limitRate(perKey, wire.RateLimit{Deliveries: 1, Burst: 5})
			f.produce(numbered(0, 90)...)
			f.after(10*sec + 500*ms)
			f.want("forwarded", f.remaining("to"), buckets*(5+10))
			f.runMinutes(2)
			f.wantForwarded(90)
		})
	}
}
