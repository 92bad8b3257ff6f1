package diagnose_test

import (
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/monitor/diagnose"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

func (f *fixture) limitRate(total, perKey *wire.RateLimit) {
	f.Must(f.Topics.UpdateSubscription(f.T.Context(), f.topic, "worker", wire.SubscriptionConfig{RateLimit: total, RateLimitPerKey: perKey}))
	f.Advance(10 * time.Second)
}

func hourly() *wire.RateLimit { return &wire.RateLimit{Deliveries: 1, Period: 3600} }

func TestRateLimited(t *testing.T) {
	setup{}.run(t, func(f *fixture) {
		f.limitRate(hourly(), nil)
		f.send("a", "b", "c", "d")
		f.Advance(time.Minute)
		f.want("info no_consumer 4")
		f.Ack("orders", "worker", f.claim(10)...)
		f.Advance(time.Hour)
		f.wantCause("error rate_limited 3", "The rate limit of 1/hour holds back 3 messages. At that rate, the backlog takes 3 hours.")
		f.wantCommand(wire.ProblemRateLimited, "spillway subscription update orders worker --rate-limit 2/hour")
		f.Advance(diagnose.IdleAfter + time.Second)
		f.want("error no_consumer 3")
	})
}

func TestRateLimitKeepsTheRetentionWarning(t *testing.T) {
	setup{topic: topics.Config{Retention: record.Retention{Age: time.Hour}}}.run(t, func(f *fixture) {
		f.limitRate(hourly(), nil)
		f.send("a", "b")
		f.Ack("orders", "worker", f.claim(10)...)
		f.Advance(50 * time.Minute)
		f.want("error rate_limited 1", "error retention 0")
	})
}

func TestRateLimitedKey(t *testing.T) {
	for _, sub := range []topics.SubscriptionConfig{{}, ordered()} {
		setup{sub: sub}.run(t, func(f *fixture) {
			f.limitRate(&wire.RateLimit{Deliveries: 100}, hourly())
			f.send("a", "a")
			for range 300 { // more batches than the diagnosis reads
				f.Send("orders", slices.Repeat([]produce.Message{{Key: []byte("hot")}}, 40)...)
			}
			f.Ack("orders", "worker", f.claim(10)...)
			for range 10 {
				f.claim(10)
			}
			f.Advance(10 * time.Minute)
			f.wantCause("info rate_limited 12000", "1/hour per key holds back at least 12000 messages of 2 keys")
			f.wantCause("info rate_limited 12000", "needs at least 500 days")
			report := f.want("info rate_limited 12000")
			f.wantMessage(report.MessageOf(wire.ProblemRateLimited), "3 hot ready 0")
			f.wantCommand(wire.ProblemRateLimited, "spillway subscription update orders worker --rate-limit-per-key 2/hour")
			f.send("other")
			f.Advance(diagnose.IdleAfter)
			f.want("info no_consumer 12001")
		})
	}
}

func TestRateLimitIsNamedOnlyIfItIsTheBottleneck(t *testing.T) {
	for limit, want := range map[wire.RateLimit]string{
		{Deliveries: 1, Burst: 10}: "info rate_limited 1350",
		{Deliveries: 10}:           "info falling_behind 1350", // each claim empties the bucket, but claims are rare
		{Deliveries: 1000}:         "info falling_behind 1350",
	} {
		setup{}.run(t, func(f *fixture) {
			f.limitRate(&limit, nil)
			f.traffic(2*time.Minute, 100, 10)
			f.report(f.Process) // stores a sample
			f.traffic(30*time.Second, 100, 10)
			f.wantCause(want, "at 10 per second")
		})
	}
}
