package logview

import (
	"context"

	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file remembers the cancelled jobs that claims have come across, so that later scans can discard them. A confirmed cancel is
// final, but the cache may lack it, so it never shows that a job may run.

// cancelBlockID identifies the block of a record.CancelMarks.
type cancelBlockID struct {
	owner   string
	segment queue.SegmentID
	first   queue.Offset
}

// NoteCancelled remembers the confirmed cancels of a block.
func (s *Reader) NoteCancelled(marks *record.CancelMarks) {
	s.cancelled.Add(cancelBlockID{marks.Owner, marks.Segment, marks.First}, marks)
}

// KnowsCancelsNear reports whether the cache has marks for the block of a job.
func (s *Reader) KnowsCancelsNear(sub *record.Subscription, job queue.MessageID) bool {
	block := record.NewCancelMarks(sub, job)
	return s.cancelled.Contains(cancelBlockID{block.Owner, block.Segment, block.First})
}

// marksReadAhead is how many further blocks LoadCancels reads once it has found cancels, which come in runs.
const marksReadAhead = 32

// LoadCancels makes CancelledIn complete for the messages of one ref, if the view's subscription is a job queue with a rate limit. Other
// claims find cancels after their write, but these would have spent their tokens by then. It reads each block once.
func (v *View) LoadCancels(ctx context.Context, r record.OffsetRange) error {
	if v.marksRead == nil {
		return nil
	}
	var blocks []queue.Offset
	var keys []meta.Key
	for first := r.Lo - r.Lo%record.CancelBlock; first < r.Hi && len(keys) < meta.MaxGetKeys; first += record.CancelBlock {
		if v.marksRead[first] {
			continue
		}
		if len(keys) == 0 && v.marksFound {
			r.Hi += marksReadAhead * record.CancelBlock
		}
		blocks, keys = append(blocks, first), append(keys, (&record.CancelMarks{Owner: v.marksOwner, Segment: v.ID, First: first}).Key())
	}
	if len(keys) == 0 {
		return nil
	}
	items, err := v.s.Meta.GetAll(ctx, keys)
	if err != nil {
		return err
	}
	for i, item := range items {
		v.marksRead[blocks[i]] = true
		if marks, ok := item.Record.(*record.CancelMarks); ok {
			v.s.NoteCancelled(marks)
			v.marksFound = true
		}
	}
	return nil
}

// CancelledIn returns the messages of r that this process knows to be cancelled in the view's subscription.
func (v *View) CancelledIn(r record.OffsetRange) (cancelled []record.OffsetRange) {
	if v.marksOwner == "" {
		return nil
	}
	for first := r.Lo - r.Lo%record.CancelBlock; first < r.Hi; first += record.CancelBlock {
		marks, known := v.s.cancelled.Get(cancelBlockID{v.marksOwner, v.ID, first})
		for off := max(first, r.Lo); known && off < min(first+record.CancelBlock, r.Hi); off++ {
			if marks.IsCancelled(off) {
				cancelled = rangeset.Append(cancelled, record.OffsetRange{Lo: off, Hi: off + 1})
			}
		}
	}
	return cancelled
}
