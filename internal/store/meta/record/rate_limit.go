package record

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// RateLimit allows Deliveries in each Period, and Burst at once. The zero value is no limit.
type RateLimit struct {
	Deliveries int           `json:"deliveries"`
	Period     time.Duration `json:"period"`
	Burst      int           `json:"burst"`
}

// IsSet reports whether there is a limit.
func (l RateLimit) IsSet() bool { return l.Deliveries > 0 }

// RateBucket is the state of one token bucket. It does not depend on the limit, so it stays valid when that changes. The
// zero value is a full bucket.
type RateBucket struct {
	// Key is the hash of a message key, or 0 in the bucket of the whole subscription.
	Key uint64
	// Used is how many millionths of a token were missing at the time At.
	Used int64
	At   queue.Millis
}

// RateKeyShards is the number of records over which the buckets of a subscription's keys are spread.
const RateKeyShards = 1 << 14

// RateShard identifies a RateBuckets record. It has the subscription's name instead of its ID, so that a seek or a purge
// does not refill the buckets.
type RateShard struct {
	Topic        queue.TopicID
	Subscription string
	// Number is 0 for the bucket of the whole subscription, and otherwise 1 to RateKeyShards.
	Number uint16
}

// RateShardOf returns the shard of the bucket with the given RateBucket.Key.
func RateShardOf(sub *Subscription, key uint64) RateShard {
	shard := RateShard{Topic: sub.Topic, Subscription: sub.Name}
	if key != 0 {
		shard.Number = uint16(1 + key%RateKeyShards)
	}
	return shard
}

// Key returns the key of the shard's record.
func (s RateShard) Key() meta.Key {
	return meta.Key{PK: fmt.Sprintf("rate/%s/%d", s.Topic, s.Number), SK: s.Subscription}
}

// RateBuckets holds those buckets of a shard that are not full. The record expires after all of them have refilled.
type RateBuckets struct {
	RateShard
	Buckets []RateBucket
	Expires queue.Millis
}

// Kind implements meta.Record.
func (r *RateBuckets) Kind() meta.Kind { return meta.KindRateBuckets }

// ExpiresAt implements meta.Expiring.
func (r *RateBuckets) ExpiresAt() queue.Millis { return r.Expires }

func (r *RateBuckets) setKey(key meta.Key) bool {
	topic, digits, _ := strings.Cut(strings.TrimPrefix(key.PK, "rate/"), "/")
	n, _ := strconv.ParseUint(digits, 10, 16) // an invalid number fails the comparison below
	r.RateShard = RateShard{Topic: queue.TopicID(topic), Subscription: key.SK, Number: uint16(n)}
	return r.Key() == key
}

func (r *RateBuckets) code(c *coder) {
	number(c, &r.Expires)
	list(c, &r.Buckets, 3, func(b *RateBucket) {
		number(c, &b.Key)
		number(c, &b.Used)
		distance(c, &b.At, r.Expires)
	})
}
