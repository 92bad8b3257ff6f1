package ratelimit

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// MaxKeysPerWrite limits the keys whose tokens one transaction takes, because each may be in a record of its own.
const MaxKeysPerWrite = 64

// Allowance is a snapshot of a subscription's buckets, which it reads as needed. For each write, the caller checks
// Available, calls Reserve, adds Ops to its transaction, and calls Commit if that succeeded. After a condition of those ops
// has failed, the Allowance must be replaced. It is not safe for concurrent use.
type Allowance struct {
	l      *Limiter
	sub    *record.Subscription
	now    queue.Millis
	shards map[record.RateShard]shard

	// reserved counts the tokens for the next write. order lists its keys, so that the ops are deterministic.
	reserved map[uint64]int
	order    []uint64
	puts     []meta.Put

	// Conflicts counts the calls of NoteConflict, and lost the tokens that they have canceled since each bucket was read.
	Conflicts int
	lost      map[uint64]int

	// deadline ends the attempts of Take.
	deadline queue.Millis

	// Truncated is set by a scan that has stopped at MaxKeysPerWrite.
	Truncated bool
}

// NewAllowance returns a snapshot that has read nothing yet.
func (l *Limiter) NewAllowance(sub *record.Subscription) *Allowance {
	return &Allowance{
		l: l, sub: sub, now: l.clock.Millis(), shards: make(map[record.RateShard]shard), reserved: make(map[uint64]int),
		lost: make(map[uint64]int),
	}
}

// LimitsKeys reports whether keys have buckets. a may be nil.
func (a *Allowance) LimitsKeys() bool { return a != nil && a.sub.RateLimitPerKey.IsSet() }

// Available returns the tokens of a bucket that are not reserved. If the bucket itself is empty, due is when a claim
// should return. If it has to be read, the buckets of the keys that upcoming returns are read with it. upcoming may be nil.
func (a *Allowance) Available(ctx context.Context, key uint64, upcoming func() []uint64) (tokens int, due queue.Millis, _ error) {
	id := record.RateShardOf(a.sub, key)
	if _, loaded := a.shards[id]; !loaded {
		if due := a.EmptyUntil(key); due != 0 {
			return 0, due, nil
		}
		var others []uint64
		if upcoming != nil {
			others = upcoming()
		}
		if err := a.load(ctx, []record.RateShard{id}, others); err != nil {
			return 0, 0, err
		}
	}
	tokens, due = a.shards[id].available(limitOf(a.sub, key), key, a.now)
	return tokens - a.reserved[key], due, nil
}

// EmptyUntil is Limiter.EmptyUntil at the time of the snapshot.
func (a *Allowance) EmptyUntil(key uint64) queue.Millis { return a.l.EmptyUntil(a.sub, key, a.now) }

// Preload reads the buckets of up to MaxKeysPerWrite keys in one store call, except for those that are known to be empty.
func (a *Allowance) Preload(ctx context.Context, keys []uint64) error { return a.load(ctx, nil, keys) }

// load reads the given shards, and those that Preload would read for keys.
func (a *Allowance) load(ctx context.Context, ids []record.RateShard, keys []uint64) error {
	for _, key := range keys {
		id := record.RateShardOf(a.sub, key)
		if _, loaded := a.shards[id]; !loaded && len(ids) < MaxKeysPerWrite && !slices.Contains(ids, id) && a.EmptyUntil(key) == 0 {
			ids = append(ids, id)
		}
	}
	if len(ids) == 0 {
		return nil
	}
	shards, err := a.l.read(ctx, ids)
	for i, s := range shards {
		a.shards[ids[i]] = s
	}
	return err
}

// Reserve adds n tokens, which must be available, to the next write. It does nothing if the bucket has no limit.
func (a *Allowance) Reserve(key uint64, n int) {
	if n == 0 || !limitOf(a.sub, key).IsSet() {
		return
	}
	if a.reserved[key] == 0 {
		a.order = append(a.order, key)
	}
	a.reserved[key] += n
}

// KeysLeft returns how many more keys fit into the next write.
func (a *Allowance) KeysLeft() int { return MaxKeysPerWrite - len(a.order) }

// ReservedBuckets returns how many buckets the next write changes.
func (a *Allowance) ReservedBuckets() int { return len(a.order) }

// Reset cancels all reservations. a may be nil.
func (a *Allowance) Reset() {
	if a != nil {
		clear(a.reserved)
		a.order, a.puts = nil, nil
	}
}

// Ops returns the conditional writes that take the reserved tokens. a may be nil.
func (a *Allowance) Ops() (ops []meta.Op) {
	if a == nil {
		return nil
	}
	// Tokens are taken at the time of the write. With an earlier time, a slow plan would leave a refill for the next claim.
	a.now = max(a.now, a.l.clock.Millis())
	a.puts = nil // those of an attempt that failed
	records := make(map[record.RateShard]*record.RateBuckets)
	for _, key := range a.order {
		id := record.RateShardOf(a.sub, key)
		if records[id] == nil {
			var put meta.Put
			records[id], put = a.newPut(id)
			a.puts, ops = append(a.puts, put), append(ops, put)
		}
		take(records[id], limitOf(a.sub, key), key, a.reserved[key], a.now)
	}
	return ops
}

// newPut returns a copy of a record of the snapshot, and the op that writes the copy unless the stored record has changed.
func (a *Allowance) newPut(id record.RateShard) (*record.RateBuckets, meta.Put) {
	r := &record.RateBuckets{RateShard: id, Buckets: slices.Clone(a.shards[id].buckets)}
	return r, meta.Put{Record: r, If: a.shards[id].unchanged, Version: meta.NewVersion(a.l.ids)}
}

// Targets returns the keys of the records that the last Ops write. a may be nil.
func (a *Allowance) Targets() (keys []meta.Key) {
	if a == nil {
		return nil
	}
	for _, put := range a.puts {
		keys = append(keys, put.Target())
	}
	return keys
}

// Commit updates the snapshot and the cache after the Ops have taken effect. a may be nil.
func (a *Allowance) Commit() {
	if a == nil {
		return
	}
	for _, put := range a.puts {
		if r, ok := put.Record.(*record.RateBuckets); ok {
			a.shards[r.RateShard] = a.l.remember(&meta.Item{Record: r, Version: put.Version})
		}
	}
	a.Reset()
}
