package engine

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// One of four segments has all the messages. Halfway, a segment splits and new processes take over.
func TestRateLimitIsReachedAndNotExceeded(t *testing.T) {
	for limit, d := range map[record.RateLimit]time.Duration{
		perSecond(1000, 50): 4 * time.Second,
		perSecond(100, 1):   6 * time.Second,
		perSecond(7, 1):     20 * time.Second,
		perHour(120, 1):     20 * time.Minute,
	} {
		t.Run(fmt.Sprint(limit), func(t *testing.T) {
			simulateBothWrites(t, 4, topics.SubscriptionConfig{RateLimit: limit}, func(f *rateFixture) {
				f.send(5000, "a")
				f.work(d/2, false)
				f.split()
				f.work(d/2, false)
				f.wantRate("", limit, d, 2*time.Millisecond)
			})
		})
	}
}

func TestKeyAtItsRateLimitHoldsUpNoOtherKey(t *testing.T) {
	for name, cfg := range map[string]topics.SubscriptionConfig{
		"unordered":     {},
		"fair":          {Fair: true},
		"ordered":       {Ordering: record.OrderingKey},
		"fifo":          {Ordering: record.OrderingKey},
		"two in flight": {MaxInFlightPerKey: 2},
		"both limits":   {RateLimit: perSecond(500, 500)},
	} {
		t.Run(name, func(t *testing.T) {
			cfg.RateLimitPerKey = perSecond(4, 4)
			simulateBothWrites(t, 1, cfg, func(f *rateFixture) {
				hot, others := []string{"a", "b", "c"}, customers(100)
				f.send(12_000, hot...)
				f.send(100, others...)
				f.split()
				f.send(300, hot...)
				f.send(100, others...)
				began := time.Now()
				f.work(20*time.Second, name == "fifo")
				for _, key := range hot {
					f.wantRate(key, cfg.RateLimitPerKey, 20*time.Second, 50*time.Millisecond)
				}
				for _, key := range others {
					if times := f.deliveries[key]; len(times) != 2 || times[1].Sub(began) > 2*time.Second {
						t.Errorf("%s got its messages at %v, want both within 2 s of %v", key, times, began)
						return
					}
				}
			})
		})
	}
}

func TestRateLimitPerKeyWithManyWaitingKeys_Slow(t *testing.T) {
	limit := perHour(1800, 1)
	simulateBothWrites(t, 2, topics.SubscriptionConfig{RateLimitPerKey: limit}, func(f *rateFixture) {
		keys := customers(100)
		f.send(25_000, keys...)
		f.work(time.Minute, false)
		for _, key := range keys {
			f.wantRate(key, limit, time.Minute, 200*time.Millisecond)
		}
	})
}

// The newer messages of a key are in the first record or a successor segment, where they could take the key's tokens.
func TestRateLimitPerKeyServesOlderMessagesFirst(t *testing.T) {
	simulateBothWrites(t, 1, topics.SubscriptionConfig{RateLimitPerKey: perSecond(1, 1)}, func(f *rateFixture) {
		first := f.Topic("jobs").Open[0].ID
		f.send(20, "a")
		f.split()
		f.send(20, "a")
		for i := range 20 {
			if got := f.claim(5); len(got) != 1 || got[0].Segment != first || got[0].Offset != queue.Offset(i) {
				t.Errorf("claim %d = %+v, want offset %d of the first segment", i, got, i)
			}
			time.Sleep(time.Second)
		}
	})
}

func TestRateLimitStoreCalls(t *testing.T) {
	simulateRate(t, 1, topics.SubscriptionConfig{RateLimit: perHour(360, 2)}, func(f *rateFixture) {
		f.send(10, "a")
		f.claim(1)
		f.WantOps("a claim", "get all rate_buckets 1, get cursor 1, get head 1, put rate_buckets 1, take 1, transact 1", func() { f.wantClaim("the rest of the burst", 1) })
		f.WantOps("a claim without tokens", "", func() { f.wantClaim("no tokens", 0) })
		began := time.Now()
		// The queries of the topic renew the cached settings.
		f.WantOps("a long poll", "get all rate_buckets 1, get cursor 1, get head 1, put rate_buckets 1, query topic 4, take 1, transact 1", func() {
			got, err := f.Consume.Claim(f.T.Context(), consume.ClaimRequest{Topic: "jobs", Subscription: "workers", Wait: queue.MaxWait})
			if took := time.Since(began); err != nil || len(got.Deliveries) != 1 || took != 10*time.Second {
				t.Errorf("got %d deliveries and error %v after %v, want one after 10 s", len(got.Deliveries), err, took)
			}
		})
	})
	simulateRate(t, 1, topics.SubscriptionConfig{RateLimitPerKey: perHour(1, 1)}, func(f *rateFixture) {
		f.send(200, customers(100)...)
		f.WantOps("a claim of 100 keys", "get 1, get all 4, get head 1, get payload 1, put rate_buckets 100, take 2, transact 2", func() { f.wantClaim("one of each key", 100) })
		f.WantOps("a claim without tokens", "get cursor 1, get head 1", func() { f.wantClaim("no tokens", 0) })
		f.send(5, "")
		f.wantClaim("messages without a key", 5)
	})
}

func TestRateLimitCountsRetriesAndSurvivesASeek(t *testing.T) {
	simulateBothWrites(t, 1, topics.SubscriptionConfig{RateLimit: perHour(1, 3)}, func(f *rateFixture) {
		ctx := f.T.Context()
		f.send(2, "a")
		f.Must(f.Consume.Release(ctx, "jobs", "workers", consumetest.Receipts(f.wantClaim("new", 2)), consume.ReleaseOptions{}))
		f.wantClaim("retries", 1)
		f.Must(f.Topics.Seek(ctx, "jobs", "workers", topics.Start{}))
		f.Restart()
		f.wantClaim("after a seek and a restart", 0)
		f.update(wire.SubscriptionConfig{RateLimit: &wire.RateLimit{}})
		f.wantClaim("without a limit, beside the running retry", 1)
	})
}

func TestRaisedRateLimitAppliesToWaitingKeys(t *testing.T) {
	simulateBothWrites(t, 1, topics.SubscriptionConfig{RateLimitPerKey: perHour(1, 1)}, func(f *rateFixture) {
		f.send(25_000, "a")
		f.work(5*time.Second, false)
		f.update(wire.SubscriptionConfig{RateLimitPerKey: &wire.RateLimit{Deliveries: 50}})
		f.wantClaim("after the change", 50)
		f.update(wire.SubscriptionConfig{RateLimitPerKey: &wire.RateLimit{Deliveries: 1, Period: 10}})
		time.Sleep(10 * time.Second)
		f.wantClaim("after lowering the limit", 1)
	})
}

func TestRateLimitPerKeyIsAddedToACursorWithLeaves(t *testing.T) {
	simulateBothWrites(t, 1, topics.SubscriptionConfig{VisibilityTimeout: time.Minute}, func(f *rateFixture) {
		f.send(3000, "a", "b")
		var inFlight []consumetest.Received
		for range 200 {
			inFlight = append(inFlight, f.claim(1)...)
		}
		f.Must(f.Consume.Release(f.T.Context(), "jobs", "workers", consumetest.Receipts(inFlight[:100]), consume.ReleaseOptions{Uncounted: true}))
		f.update(wire.SubscriptionConfig{RateLimitPerKey: &wire.RateLimit{Deliveries: 20}})
		f.send(1, "c")
		f.work(20*time.Second, false)
		f.wantRate("a", perSecond(20, 20), 20*time.Second, 50*time.Millisecond)

		f.Ack("jobs", "workers", consumetest.Receipts(inFlight[100:])...)
		f.update(wire.SubscriptionConfig{RateLimitPerKey: &wire.RateLimit{}})
		f.work(2*time.Minute, false)
		if got := len(f.deliveries[""]); got != 2901 {
			t.Errorf("%d deliveries, want 2901", got)
		}
	})
}

func TestInvalidRateLimits(t *testing.T) {
	testsys.Simulate(t, system.Deps{}, func(s *testsys.System) {
		s.CreateTopic("jobs", topics.Config{})
		s.Subscribe("jobs", "workers", topics.SubscriptionConfig{})
		for want, limit := range map[string]wire.RateLimit{
			"rate_limit.deliveries": {Burst: 5},
			"rate_limit.period":     {Deliveries: 1, Period: -1},
			"rate_limit.burst":      {Deliveries: 1, Burst: -1},
			"must be at least 10,":  {Deliveries: 1000, Burst: 9},
		} {
			_, err := s.Topics.UpdateSubscription(s.T.Context(), "jobs", "workers", wire.SubscriptionConfig{RateLimit: &limit})
			if !queue.Is(err, queue.KindInvalid) || !strings.Contains(err.Error(), want) {
				t.Errorf("%+v: got %v, want %q", limit, err, want)
			}
		}
	})
}
