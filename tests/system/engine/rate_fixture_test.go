package engine

import (
	"context"
	"fmt"
	"math"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// rateFixture has the subscription "workers" of the topic "jobs", in simulated time.
type rateFixture struct {
	*testsys.System
	t *testing.T

	mu sync.Mutex
	// deliveries has the times of all deliveries under "", and those of each key under that key.
	deliveries map[string][]time.Time
}

func simulateRate(t *testing.T, segments int, cfg topics.SubscriptionConfig, test func(f *rateFixture)) {
	simulateRateOn(t, system.Profile{}, segments, cfg, test)
}

// simulateBothWrites runs a test with tokens in the claim's transaction, and with separate writes.
func simulateBothWrites(t *testing.T, segments int, cfg topics.SubscriptionConfig, test func(f *rateFixture)) {
	t.Run("transaction", func(t *testing.T) { simulateRate(t, segments, cfg, test) })
	t.Run("separate writes", func(t *testing.T) {
		simulateRateOn(t, system.Profile{ProcessPerRequest: true, TuneForDynamoDB: true}, segments, cfg, test)
	})
}

func simulateRateOn(t *testing.T, profile system.Profile, segments int, cfg topics.SubscriptionConfig, test func(f *rateFixture)) {
	testsys.Simulate(t, system.Deps{Profile: profile}, func(s *testsys.System) {
		s.CreateTopic("jobs", topics.Config{MinSegments: segments})
		s.Subscribe("jobs", "workers", cfg)
		test(&rateFixture{System: s, t: t, deliveries: make(map[string][]time.Time)})
	})
}

func perSecond(n, burst int) record.RateLimit {
	return record.RateLimit{Deliveries: n, Period: time.Second, Burst: burst}
}

func perHour(n, burst int) record.RateLimit {
	return record.RateLimit{Deliveries: n, Period: time.Hour, Burst: burst}
}

// send sends n messages that take the keys in turn. A message's body is its key.
func (f *rateFixture) send(n int, keys ...string) {
	var batch []produce.Message
	for i := range n {
		key := []byte(keys[i%len(keys)])
		batch = append(batch, produce.Message{Key: key, Body: key})
		if len(batch) == 500 || i == n-1 {
			f.Send("jobs", batch...)
			batch = nil
		}
	}
}

func customers(n int) (keys []string) {
	for i := range n {
		keys = append(keys, fmt.Sprint("customer-", i))
	}
	return keys
}

func (f *rateFixture) claim(n int) []consumetest.Received {
	return consumetest.Messages(f.T, f.Claim("jobs", "workers", n).Deliveries)
}

func (f *rateFixture) wantClaim(what string, want int) []consumetest.Received {
	f.t.Helper()
	got := f.claim(1000)
	if len(got) != want {
		f.t.Errorf("%s: got %d messages, want %d", what, len(got), want)
	}
	return got
}

func (f *rateFixture) update(patch wire.SubscriptionConfig) {
	f.Must(f.Topics.UpdateSubscription(f.T.Context(), "jobs", "workers", patch))
}

func (f *rateFixture) split() {
	f.Must(f.Scale.Split(f.T.Context(), scale.SplitRequest{Topic: "jobs", Segment: f.Topic("jobs").Open[0].ID, Into: 2}))
}

// work runs two long-polling consumers on each of two new processes, whose writes take a millisecond. One of each pair
// piggybacks its acks.
func (f *rateFixture) work(d time.Duration, fifo bool) {
	end := time.Now().Add(d)
	var wg sync.WaitGroup
	for range 2 {
		p := f.NewProcess(testsys.WithMeta(consumetest.RacedStore{Store: f.Stores.Meta, Before: func() { time.Sleep(time.Millisecond) }}))
		for _, piggyback := range []bool{false, true} {
			wg.Go(func() { f.consumeUntil(f.T.Context(), p, end, fifo, piggyback) })
		}
	}
	wg.Wait()
}

func (f *rateFixture) consumeUntil(ctx context.Context, p *testsys.Process, end time.Time, fifo, piggyback bool) {
	req := consume.ClaimRequest{Topic: "jobs", Subscription: "workers", MaxMessages: 10, FIFO: fifo}
	for time.Now().Before(end) {
		req.Wait = min(20*time.Second, time.Until(end))
		claimed, err := p.Consume.Claim(ctx, req)
		if err != nil {
			f.t.Error(err)
			return
		}
		f.note(consumetest.Messages(f.T, claimed.Deliveries))
		req.Ack = testsys.Receipts(claimed)
		if len(req.Ack) > 0 && (!piggyback || !time.Now().Before(end)) {
			p.Ack("jobs", "workers", req.Ack...)
			req.Ack = nil
		}
	}
}

func (f *rateFixture) note(messages []consumetest.Received) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, m := range messages {
		if m.Attempt != 1 {
			f.t.Errorf("%s-%d arrived as attempt %d", m.Segment, m.Offset, m.Attempt)
		}
		f.deliveries[""] = append(f.deliveries[""], time.Now())
		f.deliveries[m.Body] = append(f.deliveries[m.Body], time.Now())
	}
}

// wantRate checks that a key used 95% of a limit over a duration, and did not exceed it in any span. latency is the longest
// time from a claim's write to its response.
func (f *rateFixture) wantRate(key string, limit record.RateLimit, d, latency time.Duration) {
	f.t.Helper()
	share := func(span time.Duration) float64 {
		return float64(limit.Deliveries) * float64(span) / float64(limit.Period)
	}
	times := f.deliveries[key]
	if used := float64(len(times)) / share(d); used < 0.95 {
		f.t.Errorf("key %q used %.0f%% of its limit", key, 100*used)
	}
	for i := range times {
		for j := i + limit.Burst; j < len(times); j++ {
			if span := times[j].Sub(times[i]); j-i+1 > limit.Burst+int(math.Ceil(share(span+latency))) {
				f.t.Errorf("key %q had %d deliveries in %v", key, j-i+1, span)
				return
			}
		}
	}
}
