package ratelimit

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const start queue.Millis = 1_800_000_000_000

func TestStateIsBoundedWithAMillionKeys_Slow(t *testing.T) {
	// Ten keys arrive each millisecond. With a period of a day, all of them must be remembered.
	for period, maxBuckets := range map[time.Duration]int{time.Second: 30_000, 24 * time.Hour: 1_000_000} {
		limit := record.RateLimit{Deliveries: 1, Period: period, Burst: 1}
		records := make([]record.RateBuckets, record.RateKeyShards+1)
		rng, sub := rand.New(rand.NewPCG(1, 2)), &record.Subscription{}
		for i := range 1_000_000 {
			key, now := rng.Uint64(), start+queue.Millis(i/10)
			r := &records[record.RateShardOf(sub, key).Number]
			if tokens, _ := (shard{buckets: r.Buckets}).available(limit, key, now); tokens != 1 {
				t.Fatalf("period %v: new key %d has %d tokens", period, i, tokens)
			}
			take(r, limit, key, 1, now)
		}
		buckets := 0
		for _, r := range records[1:] {
			buckets += len(r.Buckets)
			if refilled := r.Buckets[len(r.Buckets)-1].At.Add(period); r.Expires < refilled || r.Expires > refilled.Add(2*queue.ClockSlack) {
				t.Fatalf("period %v: a record that refills at %v expires at %v", period, refilled, r.Expires)
			}
		}
		if buckets > maxBuckets {
			t.Errorf("period %v: %d buckets are stored, want at most %d", period, buckets, maxBuckets)
		}
	}
}

func TestNewKeyWaitsForAFullRecord(t *testing.T) {
	limit := record.RateLimit{Deliveries: 1, Period: time.Hour, Burst: 2}
	var r record.RateBuckets
	for key := range uint64(maxShardBuckets) {
		take(&r, limit, key+1, 1, start)
	}
	full := shard{buckets: r.Buckets}
	known, _ := full.available(limit, 1, start)
	before, due := full.available(limit, 5000, start)
	after, _ := full.available(limit, 5000, due)
	if known != 1 || before != 0 || after != 2 || due.Sub(start).Round(time.Second) != time.Hour {
		t.Errorf("a known key has %d tokens; a new one has %d, and %d after %v", known, before, after, due.Sub(start))
	}
}

func TestClockSkewIsCreditedOnce(t *testing.T) {
	b, total := bucket{limit: record.RateLimit{Deliveries: 100, Period: time.Second, Burst: 100}}, 0
	for ms := range queue.Millis(10_000) {
		now := start + ms + 300*(ms%2)
		if b.available(now) > 0 {
			b.RateBucket, total = b.take(1, now), total+1
		}
	}
	if want := 100 + 1000 + 30; total > want || total < 1000 {
		t.Errorf("%d tokens in 10 s with clocks 300 ms apart, want 1000 to %d", total, want)
	}
}
