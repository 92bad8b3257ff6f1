package ratelimit

import (
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// claimGrace is how late consumers may be for their tokens and still count as using all of them.
const claimGrace = 2 * time.Second

// Usage describes a bucket for a diagnosis. The zero value is a bucket that has not been used lately.
type Usage struct {
	// TokenAt is since or from when the bucket has a token.
	TokenAt queue.Millis
	// Saturated is set if the last claim left the bucket almost empty, and it has not been overflowing since.
	Saturated bool
}

// ReadUsage returns the usage of the buckets of up to meta.MaxGetKeys keys, which may include Total, with one store call.
func (l *Limiter) ReadUsage(ctx context.Context, sub *record.Subscription, keys []uint64) (map[uint64]Usage, error) {
	ids := shardsOf(sub, keys)
	now, usage := l.clock.Millis(), make(map[uint64]Usage)
	if len(ids) == 0 {
		return usage, nil
	}
	shards, err := l.read(ctx, ids)
	if err != nil {
		return nil, err
	}
	for _, key := range keys {
		if b, stored := shards[slices.Index(ids, record.RateShardOf(sub, key))].find(limitOf(sub, key), key); stored {
			emptied := b.capacity()-b.Used < max(token, min(b.capacity()/2, b.refillIn(claimGrace)))
			usage[key] = Usage{TokenAt: b.timeOf(token), Saturated: emptied && now < b.timeOf(b.capacity()).Add(claimGrace)}
		}
	}
	return usage, nil
}
