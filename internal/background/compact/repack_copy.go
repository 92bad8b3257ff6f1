package compact

import (
	"cmp"
	"context"
	"log/slog"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/lease"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// firstCopyBytes is the size of the first object into which a segment's messages are repacked. Each further object is twice
// as large. Retention drops the first messages next, and then only a small object has to be copied again.
const firstCopyBytes = 64 << 10

// rewriteMarked rewrites the marked refs under the segment's lease. Those that a writer may still search for stay marked.
func (sr *segmentRepack) rewriteMarked(ctx context.Context) error {
	if sr.marked[len(sr.marked)-1] >= sr.head.TailFirst { // only refs in pages can be replaced
		if err := sr.Log.Roll(ctx, sr.head); err != nil {
			return err
		}
	}
	held, err := sr.lockSegment(ctx, sr.head.Segment)
	if err != nil {
		return ignoreNotFound(err)
	}
	err = sr.rewriteLocked(ctx, held)
	return cmp.Or(err, held.Release(ctx))
}

func (sr *segmentRepack) rewriteLocked(ctx context.Context, held *lease.Held) error {
	for limit := min(firstCopyBytes, sr.TargetBytes); len(sr.marked) > 0; limit = min(2*limit, sr.TargetBytes) {
		step, err := sr.planStep(ctx, limit)
		if err != nil || step.handled == 0 {
			return err
		}
		if err := sr.commitStep(ctx, held, step); err != nil {
			return err
		}
		sr.marked = sr.marked[step.handled:]
		if err := held.KeepAlive(ctx, held.Value()); err != nil {
			return err
		}
	}
	return nil
}

// repackStep has the marked refs of consecutive pages whose messages go into one new object.
type repackStep struct {
	pages []pageItem
	refs  []refPosition
	// handled is the number of marks that the step covers, including those of refs that no longer exist.
	handled int
}

// planStep collects the next marked refs, until their readable messages reach the limit in bytes. Messages of
// different readable ranges are dropped at different times, so they never share a step.
func (sr *segmentRepack) planStep(ctx context.Context, limit int64) (*repackStep, error) {
	step, old := &repackStep{}, sr.Clock.Millis().Add(-sr.Age)
	var stepRanges readableRanges
	for item, err := range sr.pages(ctx, sr.head.Segment, sr.marked[0], queue.MaxOffset) {
		if err != nil {
			return nil, err
		}
		if n := len(step.pages); item.page.Rolled > old || n == maxPages || n > 0 && item.page.First != step.pages[n-1].page.Next() {
			break
		}
		step.pages = append(step.pages, item)
		end := item.page.First
		for i := range item.page.Refs {
			r, first := &item.page.Refs[i], end
			end += queue.Offset(r.Count)
			if sr.marked[step.handled] >= end {
				continue
			}
			if ranges := sr.readable.overlapping(first, end); len(ranges) > 0 {
				if stepRanges != nil && !slices.Equal(ranges, stepRanges) {
					return step, nil
				}
				stepRanges = ranges
				limit -= r.Bytes + int64(r.Count)*indexEntryBytes
			}
			for step.handled < len(sr.marked) && sr.marked[step.handled] < end {
				step.handled++
			}
			step.refs = append(step.refs, refPosition{len(step.pages) - 1, i, first})
			if limit <= 0 || step.handled == len(sr.marked) {
				return step, nil
			}
		}
	}
	return step, nil
}

// indexEntryBytes is roughly what a message takes in a batch besides its body.
const indexEntryBytes = 32

// commitStep copies the readable messages of a step, and replaces the refs that have none by refs without bytes.
func (sr *segmentRepack) commitStep(ctx context.Context, held *lease.Held, step *repackStep) error {
	rw := sr.newRewrite(sr.head.Segment, step.pages, false)
	var refs []*record.Ref
	var offsets []queue.Offset
	for _, at := range step.refs {
		switch r := &rw.refs[at.page][at.ref]; {
		case r.Dropped():
		case sr.readable.count(at.first, r.Count) == 0:
			*r = expiredPlaceholder(r)
		case sr.canCopy(r):
			refs, offsets = append(refs, r), append(offsets, at.first)
		}
	}
	batches, err := sr.readBatches(ctx, refs)
	if err != nil {
		return err
	}
	rw.reserve(batches)
	for i, r := range refs {
		data := batches[i]
		if data != nil && sr.readable.count(offsets[i], r.Count) < r.Count {
			keep := make([]bool, r.Count)
			for j := range keep {
				keep[j] = sr.readable.count(offsets[i]+queue.Offset(j), 1) == 1
			}
			*r, data = sr.eraseMessages(ctx, r, data, keep)
		}
		if data == nil {
			continue // damaged, so it stays where it is
		}
		if err := sr.addBatch(rw, r, data); err != nil {
			return err
		}
	}
	var done bool
	if len(rw.data) <= queue.InlinePayloadBytes && len(step.refs) <= maxRuns && len(rw.swaps()) <= maxInlineSwaps {
		done, err = sr.commitInline(ctx, held, rw)
	} else {
		_, done, err = sr.commitRewrite(ctx, rw)
	}
	if done {
		sr.Totals.Repacked.Add(rw.copied)
	} else if err == nil {
		return errPagesChanged(rw.segment)
	}
	return err
}

// eraseMessages returns a ref and a batch in which the messages that are not kept are empty and have expired. The ref keeps
// its size, because the head counts the bytes below its start as a share of that. For a damaged batch it returns r and nil.
func (s *Service) eraseMessages(ctx context.Context, r *record.Ref, data []byte, keep []bool) (record.Ref, []byte) {
	erased, data, err := encodePiece(&scannedRef{ref: r, data: data}, keep, piece{0, len(keep)}, s.IDs.Nonce())
	if err != nil {
		s.Logger.LogAttrs(ctx, slog.LevelError, "batch cannot be rewritten and keeps its dropped messages",
			slog.String("object", r.Object), slog.Any("error", err))
		return *r, nil
	}
	erased.Bytes = r.Bytes
	return erased, data
}

// maxInlineSwaps bounds the pages that commitInline writes.
const maxInlineSwaps = 8

// commitInline carries out a small rewrite in one transaction, with a payload record instead of an object. An object would
// take a whole block of the disk for a single dead letter. done is false if another process changed the pages.
func (s *Service) commitInline(ctx context.Context, held *lease.Held, rw *pageRewrite) (done bool, err error) {
	lists := rw.assignOwnership()
	if len(lists.Old) == 0 {
		return true, nil
	}
	// The orphan sweep looks for the refs to a payload record only in pages and segments that are not much older than its ID.
	oldest := rw.pages[0].page
	id := record.PayloadID(min(oldest.Rolled, oldest.Refs[0].Created), s.IDs.ID())
	for _, refs := range rw.refs {
		for i := range refs {
			if refs[i].Object == rw.object {
				refs[i].Object, refs[i].Inline = id, true
			}
		}
	}
	var ops []meta.Op
	for _, swap := range rw.swaps() {
		ops = append(ops, swap.ops(s.IDs)...)
	}
	if len(rw.data) > 0 {
		if err := s.checkRoom("copy messages", int64(len(rw.data))); err != nil {
			return false, err
		}
		ops = append(ops, meta.Put{Record: &record.Payload{ID: id, Data: rw.data}, If: meta.Absent(), Version: meta.NewVersion(s.IDs)})
	}
	err = held.Commit(ctx, held.Value(), append(ops, record.PutGarbage(s.Clock.Millis(), s.IDs, lists.Old...))...)
	return err == nil, ignoreConditionFailed(err)
}
