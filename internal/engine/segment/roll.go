package segment

import (
	"context"
	"sync"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Roll moves the tail of head into a page, by one transaction that puts the page, if absent, and trims the stored head, if it
// still begins there. All but the latest producers leave the head, too. Of concurrent rolls one succeeds, and the others return
// without an error; those of one Log share a call. If head is outdated Roll does nothing.
func (l *Log) Roll(ctx context.Context, head *record.Head) error {
	if len(head.Tail) == 0 {
		return nil
	}
	// The call continues if its first caller cancels: others may wait for it.
	_, err, _ := l.rolls.Do(record.PageKey(head.Segment, head.TailFirst).String(), func() (any, error) {
		return nil, l.roll(context.WithoutCancel(ctx), head)
	})
	return err
}

func (l *Log) roll(ctx context.Context, head *record.Head) error {
	n := len(head.Tail)
	leave, moved := l.leaving(head, l.clock.Millis())
	ops := append(l.newPage(head, head.Tail[:n:n], head.LastAppend), record.Trim{
		Segment: head.Segment, First: head.TailFirst, Count: n,
		Evict: leave, ProducersEvicted: len(moved) > 0, Seen: head,
	})
	for _, p := range moved {
		record := &record.ProducerRecord{Segment: head.Segment, ID: p.ID, ProducerState: p.ProducerState}
		ops = append(ops, meta.Put{Record: record, Version: meta.NewVersion(l.ids)})
	}
	results, err := l.meta.Transact(ctx, ops)
	if err == nil {
		if trimmed, ok := results[1].Item.Record.(*record.Head); ok {
			l.noteMoved(trimmed)
		}
	}
	if meta.IsConditionFailed(err, meta.ReasonTrim) || meta.IsConditionFailed(err, meta.ReasonExists) {
		return nil
	}
	return err
}

// newPage puts the page of refs that leave a head, or go past it.
func (l *Log) newPage(head *record.Head, refs []record.Ref, last queue.Millis) []meta.Op {
	page := &record.RefPage{Segment: head.Segment, First: head.TailFirst, Refs: refs, Rolled: last}
	ops := []meta.Op{meta.Put{Record: page, If: meta.Absent(), Version: meta.NewVersion(l.ids)}}
	if putsWork(head.TailFirst) {
		work := &record.Work{Due: l.clock.Millis().Add(queue.CompactAge + queue.ClockSlack), Segment: head.Segment, Topic: l.topicOf(head.Segment)}
		ops = append(ops, meta.Put{Record: work, Version: meta.NewVersion(l.ids)})
	}
	return ops
}

// MaxRolled is how many ops Rolled adds.
const MaxRolled = 2

// RollOps has an append of a transaction roll its own refs, if there are enough of them for a page and the tail is empty. It
// gives the ops that the transaction needs besides; none if the append stays as it was. A tail that is empty is mostly one that
// nobody else appends to; if somebody does, the transaction is refused (trim).
func (l *Log) RollOps(ctx context.Context, a *record.Append) []meta.Op {
	if len(a.Refs) < queue.RollRefs {
		return nil
	}
	head, err := l.Head(ctx, a.Segment)
	if err != nil || len(head.Tail) > 0 {
		return nil
	}
	a.Rolled = &head.Next
	return l.newPage(head, a.Refs, max(head.LastAppend, a.At))
}

// rollInBackground rolls a head that a commit has made long. The commit has succeeded even if the roll fails; then a later
// writer rolls.
func (l *Log) rollInBackground(ctx context.Context, head *record.Head) {
	if l.background == nil {
		_ = l.Roll(ctx, head)
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.rolling[head.Segment] != nil {
		return // one is running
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

// Rolling is closed when the segment's roll in the background has ended; nil if there is none. A store whose transactions lock
// their records refuses commits meanwhile.
func (l *Log) Rolling(id queue.SegmentID) <-chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.rolling[id]
}

// putsWork reports whether the roll of the tail that starts at first puts a work record for the compactor. One in
// queue.WorkRolls does, chosen by a hash of the offset, which saves a counter in the head.
func putsWork(first queue.Offset) bool {
	// SplitMix64: first's low bits alone are alike for tails of one length.
	x := uint64(first) + 0x9e3779b97f4a7c15
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	x ^= x >> 31
	return x%queue.WorkRolls == 0
}

// AfterAppend rolls the long or large heads among the results of a transaction, side by side, as Append does after a commit. If a
// roll fails the next writer rolls.
func (l *Log) AfterAppend(ctx context.Context, results []meta.Result) {
	var rolls sync.WaitGroup
	defer rolls.Wait()
	for i := range results {
		head, ok := results[i].Item.Record.(*record.Head)
		if ok && (len(head.Tail) >= queue.RollRefs || results[i].Item.Size >= queue.RollBytes) {
			rolls.Go(func() { _ = l.Roll(ctx, head) })
		}
	}
}
