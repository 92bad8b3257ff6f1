package engine

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
)

func perDay(n int) record.RateLimit {
	return record.RateLimit{Deliveries: n, Period: 24 * time.Hour, Burst: n}
}

func (f *rateFixture) claimWith(req consume.ClaimRequest) []consumetest.Received {
	req.Topic, req.Subscription = "jobs", "workers"
	claimed, err := f.Consume.Claim(f.T.Context(), req)
	if err != nil {
		f.t.Error(err)
	}
	return consumetest.Messages(f.T, claimed.Deliveries)
}

// The first message fails three times, and the consumer gives back its followers each time.
func TestFailingMessageLeavesTheQuotaToHandlers(t *testing.T) {
	for name, row := range map[string]struct {
		cfg  topics.SubscriptionConfig
		fifo bool
		want int
	}{
		"per key":     {cfg: topics.SubscriptionConfig{RateLimitPerKey: perDay(100)}, want: 100},
		"total":       {cfg: topics.SubscriptionConfig{RateLimit: perDay(100)}, want: 100},
		"fifo":        {cfg: topics.SubscriptionConfig{RateLimitPerKey: perDay(100)}, fifo: true, want: 100},
		"large quota": {cfg: topics.SubscriptionConfig{RateLimitPerKey: perDay(500)}, want: 496}, // only the first failure has followers
	} {
		t.Run(name, func(t *testing.T) {
			row.cfg.Ordering = record.OrderingKey
			simulateBothWrites(t, 1, row.cfg, func(f *rateFixture) {
				f.send(600, "a")
				calls := 0
				for {
					got := f.claimWith(consume.ClaimRequest{MaxMessages: 32, FIFO: row.fifo})
					if len(got) == 0 {
						break
					}
					receipts := consumetest.Receipts(got)
					if calls >= 3 {
						calls += len(got)
						f.Ack("jobs", "workers", receipts...)
						continue
					}
					calls++
					f.Must(f.Consume.Release(f.T.Context(), "jobs", "workers", receipts[:1], consume.ReleaseOptions{}))
					if len(got) > 1 {
						f.Must(f.Consume.Release(f.T.Context(), "jobs", "workers", receipts[1:], consume.ReleaseOptions{Uncounted: true}))
					}
				}
				if calls != row.want {
					t.Errorf("%d handler calls, want %d", calls, row.want)
				}
			})
		})
	}
}

func TestRateLimitThatRefillsQuicklyKeepsFollowers(t *testing.T) {
	simulateBothWrites(t, 1, topics.SubscriptionConfig{Ordering: record.OrderingKey, RateLimitPerKey: perSecond(50, 50)}, func(f *rateFixture) {
		f.send(60, "a")
		f.wantClaim("the burst", 50)
	})
}

func TestLookaheadTakesFewTokensOfAKey(t *testing.T) {
	for name, row := range map[string]struct {
		limit      record.RateLimit
		keys, want int
		freeSlots  *int
	}{
		"no lookahead":            {limit: perDay(100), keys: 1, want: 100},
		"free slots":              {limit: perDay(100), keys: 1, freeSlots: new(8), want: 8},
		"a share of the tokens":   {limit: perDay(100), keys: 1, freeSlots: new(0), want: 4},
		"two of each key":         {limit: perDay(50), keys: 150, freeSlots: new(8), want: 300},
		"many keys":               {limit: perHour(100, 1), keys: 300, freeSlots: new(8), want: 300},
		"the last token for long": {limit: perDay(1), keys: 300, freeSlots: new(8), want: 8},
		"a quick refill":          {limit: perSecond(100, 100), keys: 1, freeSlots: new(0), want: 100},
	} {
		t.Run(name, func(t *testing.T) {
			simulateBothWrites(t, 1, topics.SubscriptionConfig{RateLimitPerKey: row.limit}, func(f *rateFixture) {
				f.send(300, customers(row.keys)...)
				if got := f.claimWith(consume.ClaimRequest{MaxMessages: 1000, FreeSlots: row.freeSlots}); len(got) != row.want {
					t.Errorf("got %d messages, want %d", len(got), row.want)
				}
			})
		})
	}
}

func TestLimitPerKeyIsAddedAndRemovedWithoutOrdering(t *testing.T) {
	simulateRate(t, 1, topics.SubscriptionConfig{VisibilityTimeout: time.Hour}, func(f *rateFixture) {
		f.send(20, "a", "b")
		first := f.claim(2)
		f.update(wire.SubscriptionConfig{MaxInFlightPerKey: new(3)})
		f.wantClaim("beside those in flight", 4)
		f.Ack("jobs", "workers", consumetest.Receipts(first)...)
		f.wantClaim("after two acks", 2)
		f.update(wire.SubscriptionConfig{MaxInFlightPerKey: new(0)})
		f.wantClaim("without the limit", 12)
	})
	simulateRate(t, 1, topics.SubscriptionConfig{MaxInFlightPerKey: 1}, func(f *rateFixture) {
		f.send(20, "a", "b")
		f.wantClaim("with the original limit", 2)
		f.update(wire.SubscriptionConfig{MaxInFlightPerKey: new(0)})
		f.wantClaim("without it", 18)
	})
}
