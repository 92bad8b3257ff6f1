package ratelimit

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file takes the tokens of messages that are already claimed, with a write of its own for each record.

const (
	// MaxTokenWait is how far in the future a claim may take tokens, which it then waits for. That is cheaper than releasing
	// its messages. It is also how long a claim that has some of its tokens competes for the others.
	MaxTokenWait = 200 * time.Millisecond
	// attemptsBeforeBackoff is how many writes of a record follow each other at once. A failed write returns the record.
	attemptsBeforeBackoff = 2
	// The backoff is long, because failed writes use up a DynamoDB partition key's capacity too.
	firstBackoff, maxBackoff = 40 * time.Millisecond, time.Second
)

// Take takes the tokens for claimed messages, in place of Ops and Commit. keys has the key of each message, or Total if it has
// none. Take reports which messages may be delivered, also with an error. If other claims have left too few tokens, those are
// the first messages of each key.
//
// Errors: ErrContended after the deadline; Canceled; the store's.
func (a *Allowance) Take(ctx context.Context, keys []uint64, deadline queue.Millis) (granted []bool, err error) {
	a.Reset()
	a.deadline = deadline
	granted = slices.Repeat([]bool{true}, len(keys))
	// A message that the second limit refuses has used a token of the first, so the limit that refills faster goes first.
	order := []bool{false, true}
	if rate(a.sub.RateLimitPerKey) > rate(a.sub.RateLimit) {
		slices.Reverse(order)
	}
	for _, perKey := range order {
		bucketOf := func(i int) (key uint64, limited bool) {
			if perKey {
				return keys[i], granted[i] && keys[i] != Total && a.LimitsKeys()
			}
			return Total, granted[i] && a.sub.RateLimit.IsSet()
		}
		for i := range keys {
			if key, limited := bucketOf(i); limited {
				a.Reserve(key, 1)
			}
		}
		taken, takeErr := a.takeReserved(ctx)
		err = cmp.Or(err, takeErr)
		for i := range keys {
			if key, limited := bucketOf(i); limited {
				granted[i] = taken[key] > 0
				taken[key]--
			}
		}
	}
	return granted, err
}

// ErrContended means that other claims have changed a bucket before each attempt to write it.
var ErrContended = errors.New("too many claims write the rate limit's bucket at once")

// withdrawal is the write that takes tokens from one record.
type withdrawal struct {
	record *record.RateBuckets
	put    meta.Put
	tokens map[uint64]int
	// validAt is when all of the tokens may be used.
	validAt queue.Millis
	err     error
}

// takeReserved takes as many of the reserved tokens as the buckets have, and returns their number by key once they may be used.
func (a *Allowance) takeReserved(ctx context.Context) (taken map[uint64]int, err error) {
	defer a.Reset()
	taken = make(map[uint64]int)
	var validAt queue.Millis
	for attempt := 0; len(a.order) > 0; attempt++ {
		if attempt >= attemptsBeforeBackoff {
			if waitErr := a.backOff(ctx, attempt-attemptsBeforeBackoff); waitErr != nil {
				err = cmp.Or(err, waitErr)
				break
			}
		}
		writes := a.planWithdrawals()
		parallel.For(len(writes), func(i int) { writes[i].err = meta.Commit(ctx, a.l.meta, writes[i].put) })
		retry := make(map[record.RateShard]bool)
		for _, w := range writes {
			switch failed, conflict := meta.AsConditionFailed(w.err); {
			case w.err == nil:
				a.shards[w.record.RateShard] = a.l.remember(&meta.Item{Record: w.record, Version: w.put.Version})
				maps.Copy(taken, w.tokens)
				validAt = max(validAt, w.validAt)
				a.deadline = min(a.deadline, w.validAt.Add(MaxTokenWait)) // tokens that are used late add to a later burst
			case conflict:
				a.shards[w.record.RateShard], retry[w.record.RateShard] = a.l.remember(failed.Current), true
			case queue.Is(w.err, queue.KindThrottled):
				retry[w.record.RateShard] = true
			default:
				err = cmp.Or(err, w.err)
			}
		}
		a.order = slices.DeleteFunc(a.order, func(key uint64) bool { return !retry[record.RateShardOf(a.sub, key)] })
	}
	if waitErr := sleep(ctx, validAt.Sub(a.l.clock.Millis())); waitErr != nil {
		clear(taken)
		return taken, waitErr
	}
	return taken, err
}

// backOff waits after a failed attempt, counted from 0, and then reads the records of the reserved tokens again.
func (a *Allowance) backOff(ctx context.Context, attempt int) error {
	left := a.deadline.Sub(a.l.clock.Millis())
	if left <= 0 {
		return ErrContended
	}
	if err := sleep(ctx, min(left, a.l.ids.Jitter(min(firstBackoff<<min(attempt, 16), maxBackoff)))); err != nil {
		return err
	}
	return a.load(ctx, shardsOf(a.sub, a.order), nil)
}

func sleep(ctx context.Context, d time.Duration) error {
	if d > 0 && backoff.Sleep(ctx, d) != nil {
		return meta.Canceled(ctx, "claim")
	}
	return nil
}

// planWithdrawals returns the writes for the reserved tokens that the snapshot has, or will have within MaxTokenWait.
func (a *Allowance) planWithdrawals() (writes []*withdrawal) {
	a.now = max(a.now, a.l.clock.Millis())
	for _, key := range a.order {
		id, limit := record.RateShardOf(a.sub, key), limitOf(a.sub, key)
		b, _ := a.shards[id].find(limit, key)
		n := min(a.reserved[key], b.tokens(a.now.Add(MaxTokenWait)))
		if n <= 0 {
			continue
		}
		i := slices.IndexFunc(writes, func(w *withdrawal) bool { return w.record.RateShard == id })
		if i < 0 {
			r, put := a.newPut(id)
			i, writes = len(writes), append(writes, &withdrawal{record: r, put: put, tokens: make(map[uint64]int)})
		}
		w, at := writes[i], max(a.now, b.timeOf(int64(n)*token))
		store(w.record, limit, b.take(n, at), a.now)
		w.tokens[key], w.validAt = n, max(w.validAt, at)
	}
	return writes
}

// NoteConflict cancels the reservations of a claim that has lost its messages to another one. That claim has probably taken the
// same tokens, so the snapshot forgets the buckets that may now have too few for another attempt.
func (a *Allowance) NoteConflict() {
	var stale []record.RateShard
	for _, key := range a.order {
		id := record.RateShardOf(a.sub, key)
		a.lost[key] += a.reserved[key]
		if b, _ := a.shards[id].find(limitOf(a.sub, key), key); b.tokens(a.now)-a.lost[key] < a.reserved[key] {
			stale = append(stale, id)
			delete(a.lost, key)
		}
	}
	for _, id := range stale {
		delete(a.shards, id)
	}
	a.Conflicts++
	a.Reset()
}

// CoversTotal reports whether the snapshot has the reserved tokens of the whole subscription. Take and NoteConflict can leave
// it with fewer than the claim's budget.
func (a *Allowance) CoversTotal() bool {
	s, loaded := a.shards[record.RateShardOf(a.sub, Total)]
	b, _ := s.find(a.sub.RateLimit, Total)
	return a.reserved[Total] == 0 || loaded && b.tokens(a.now) >= a.reserved[Total]
}
