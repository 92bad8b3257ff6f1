package compact

import (
	"context"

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
	if len(sc.lost) > 0 {
		end = min(end, sc.lost[0].Lo)
	}
	if end < record.CancelBlock || rp.isTruncated() && rp.now.Sub(rp.topic.Modified) < queue.ClockSlack {
		return nil
	}
	return rp.deleteCancelMarks(ctx, &deleteBatch{Service: rp.Service, commit: rp.transact}, sc.ID, end)
}

// deleteCancelMarks deletes the marks of a segment's blocks that lie below end, and flushes d. Only a job queue has any to look for.
func (rp *retentionPass) deleteCancelMarks(ctx context.Context, d *deleteBatch, seg queue.SegmentID, end queue.Offset) error {
	for _, sub := range rp.subs {
		if !sub.JobQueue {
			continue
		}
		first, kept := record.CancelMarksKey(sub, queue.MessageID{Segment: seg}), record.CancelMarksKey(sub, queue.MessageID{Segment: seg, Offset: end})
		for item, err := range meta.Items(ctx, rp.Meta, meta.Range{PK: first.PK, From: first.SK, To: kept.SK, IncludeDamaged: true}) {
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
