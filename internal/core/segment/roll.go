package segment

import (
	"context"
	"sync"

	"github.com/spillway-mq/spillway/internal/lib/keylock"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Roll moves the tail of head into a page. One transaction puts the page if it is absent, trims the stored head if its
// tail still begins at the same offset, and evicts all but the latest producers. Of several concurrent rolls one
// succeeds and the others return nil; those of one Log are coalesced. If head is stale, Roll does nothing.
func (l *Log) Roll(ctx context.Context, head *record.Head) error {
	if len(head.Tail) == 0 {
		return nil
	}
	// The roll continues if its first caller cancels, because others may be waiting for it.
	_, err, _ := l.rolls.Do(record.PageKey(head.Segment, head.TailFirst).String(), func() (any, error) {
		return nil, l.roll(context.WithoutCancel(ctx), head)
	})
	keylock.Yield(ctx) // lets the simulator order the callers that were woken together
	return err
}

func (l *Log) roll(ctx context.Context, head *record.Head) error {
	n := len(head.Tail)
	removed, moved := l.pickEvictions(head, l.clock.Millis())
	ops := l.newPage(head, head.Tail[:n:n], head.LastAppend)
	trim := len(ops)
	ops = append(ops, record.Trim{
		Segment: head.Segment, First: head.TailFirst, Count: n,
		Evict: removed, ProducersEvicted: len(moved) > 0, Seen: head,
	})
	for _, p := range moved {
		rec := &record.ProducerRecord{Segment: head.Segment, ID: p.ID, ProducerState: p.ProducerState}
		// The put needs no condition: that of the trim keeps a late copy of the roll from restoring an old sequence.
		ops = append(ops, meta.Put{Record: rec, Version: meta.NewVersion(l.ids)})
	}
	results, err := l.meta.Transact(ctx, ops)
	if err == nil {
		if trimmed, ok := results[trim].Item.Record.(*record.Head); ok {
			l.cacheIfEvicting(trimmed)
		}
	}
	if meta.IsConditionFailed(err, meta.ReasonTrim) || meta.IsConditionFailed(err, meta.ReasonExists) {
		return nil // the tail has been rolled or truncated since head was read
	}
	return err
}

// newPage returns the ops that put a page of refs and, for some pages, a work record for the compactor.
func (l *Log) newPage(head *record.Head, refs []record.Ref, last queue.Millis) []meta.Op {
	page := &record.RefPage{Segment: head.Segment, First: head.TailFirst, Refs: refs, Rolled: last}
	ops := []meta.Op{meta.Put{Record: page, If: meta.Absent(), Version: meta.NewVersion(l.ids)}}
	if needsWorkRecord(head.TailFirst) {
		work := &record.Work{Due: l.clock.Millis().Add(queue.CompactAge + queue.ClockSlack), Segment: head.Segment, Topic: l.topicOf(head.Segment)}
		if l.unmerged != nil && l.unmerged(head.Segment) {
			work.Due = record.DailyWorkDue(work.Due)
		}
		ops = append(ops, meta.Put{Record: work, Version: meta.NewVersion(l.ids)})
	}
	return ops
}

// MaxRolled is the largest number of ops that RollOps returns.
const MaxRolled = 2

// RollOps makes an append within a transaction put its refs straight into a page, if there are enough of them and the
// tail is empty. It modifies a and returns the additional ops for the transaction, or none if a is unchanged. An empty
// tail usually means that nobody else is appending. If somebody is, the transaction fails with ReasonTrim.
func (l *Log) RollOps(ctx context.Context, a *record.Append) []meta.Op {
	if len(a.Refs) < queue.RollRefs {
		return nil
	}
	head, err := l.Head(ctx, a.Segment)
	if err != nil || len(head.Tail) > 0 {
		return nil // the append also works through the tail, so a failed read need not fail it
	}
	a.Rolled = &head.Next
	return l.newPage(head, a.Refs, max(head.LastAppend, a.At))
}

// rollInBackground rolls a head after a commit. The commit has succeeded even if the roll fails, in which case a later
// writer rolls.
func (l *Log) rollInBackground(ctx context.Context, head *record.Head) {
	if l.background == nil {
		_ = l.Roll(ctx, head)
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.rolling[head.Segment] != nil {
		return // a roll is already running
	}
	done := make(chan struct{})
	l.rolling[head.Segment] = done
	l.background(func() {
		defer func() {
			l.mu.Lock()
			defer l.mu.Unlock()
			delete(l.rolling, head.Segment)
			close(done)
		}()
		_ = l.Roll(ctx, head)
	})
}

// AnyRolling reports whether a roll is running in the background.
func (l *Log) AnyRolling() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.rolling) > 0
}

// Rolling returns a channel that is closed when the segment's background roll ends, or nil if none is running. A store
// whose transactions lock their records throttles commits during a roll.
func (l *Log) Rolling(id queue.SegmentID) <-chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.rolling[id]
}

// needsWorkRecord reports whether the roll of the tail that starts at first puts a work record for the compactor. One
// in queue.WorkRolls does. Choosing by a hash of the offset saves a counter in the head.
func needsWorkRecord(first queue.Offset) bool {
	// SplitMix64. The low bits of first would not do, because they repeat if all tails have the same length.
	x := uint64(first) + 0x9e3779b97f4a7c15
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	x ^= x >> 31
	return x%queue.WorkRolls == 0
}

// rollLongHeads rolls, in parallel, the long or large heads among the results of a transaction, as Append does after a
// commit. If a roll fails, the next writer rolls.
func (l *Log) rollLongHeads(ctx context.Context, ops []meta.Op, results []meta.Result) {
	var rolls sync.WaitGroup
	defer rolls.Wait()
	for i := range results {
		head, ok := results[i].Item.Record.(*record.Head)
		op, _ := ops[i].(record.Append) // other ops add no counters
		if ok && (len(head.Tail) >= queue.RollRefs || results[i].Item.Size >= queue.RollBytes || l.earlyRollPays(&op, head, results[i])) {
			rolls.Go(func() { _ = l.Roll(ctx, head) })
		}
	}
}
