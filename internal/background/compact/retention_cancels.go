package compact

import (
	"context"

	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// freeCancelMarks deletes the marks of the blocks whose jobs a segment no longer stores.
//
// A process can claim unfinished jobs for a few seconds after they were dropped, and then needs their marks. So those stay until a later
// pass drops more, or removes the segment.
func (rp *retentionPass) freeCancelMarks(ctx context.Context, sc *segmentCut) error {
	end := sc.head.Start
	for _, unfinished := range [][]record.OffsetRange{sc.lost, sc.freed} {
		if len(unfinished) > 0 {
			end = min(end, unfinished[0].Lo)
		}
	}
	if end < record.CancelBlock || rp.isTruncated() && rp.now.Sub(rp.topic.Modified) < queue.ClockSlack {
		return nil
	}
	return rp.deleteCancelMarks(ctx, &deleteBatch{Service: rp.Service, commit: rp.transact}, sc.ID, end)
}

// deleteCancelMarks deletes the marks of a segment's blocks that lie below end, and flushes d. Only a job queue has any to look for.
func (rp *retentionPass) deleteCancelMarks(ctx context.Context, d *deleteBatch, seg queue.SegmentID, end queue.Offset) error {
	var owners []string
	for _, sub := range rp.subs {
		if sub.JobQueue {
			owners = append(owners, record.ResultIndexOwner(sub))
		}
	}
	if rp.topic.FreesSpentLetters() {
		owners = append(owners, record.SpentMarksOwner(rp.topic.ID))
	}
	for _, owner := range owners {
		for item, err := range meta.Items(ctx, rp.Meta, marksBetween(owner, seg, 0, end)) {
			if err != nil {
				return err
			}
			if err := d.add(ctx, meta.Delete{Key: item.Record.Key(), Kind: meta.KindCancelMarks}); err != nil {
				return err
			}
		}
	}
	return d.flush(ctx)
}

// marksBetween returns the query for the blocks from that of one offset up to, but without, that of another.
func marksBetween(owner string, seg queue.SegmentID, from, to queue.Offset) meta.Range {
	key := func(off queue.Offset) meta.Key {
		return (&record.CancelMarks{Owner: owner, Segment: seg, First: off - off%record.CancelBlock}).Key()
	}
	return meta.Range{PK: key(from).PK, From: key(from).SK, To: key(to).SK, IncludeDamaged: true}
}

// blockMarks has the bits of record.CancelMarks as ascending ranges.
type blockMarks struct{ requested, confirmed []record.OffsetRange }

// readMarks returns an owner's marks of the messages from a segment's cut on. Damaged ones count as absent, which keeps their messages.
func (rp *retentionPass) readMarks(ctx context.Context, owner string, sc *segmentCut) (all blockMarks, _ error) {
	for item, err := range meta.Items(ctx, rp.Meta, marksBetween(owner, sc.ID, sc.cut, sc.head.Next+record.CancelBlock)) {
		if err != nil {
			return blockMarks{}, err
		}
		marks, ok := item.Record.(*record.CancelMarks)
		if !ok {
			continue
		}
		for off := range marks.Requested.From(marks.First) {
			all.requested = rangeset.Append(all.requested, record.OffsetRange{Lo: off, Hi: off + 1})
		}
		for off := range marks.Confirmed.From(marks.First) {
			all.confirmed = rangeset.Append(all.confirmed, record.OffsetRange{Lo: off, Hi: off + 1})
		}
	}
	return all, nil
}
