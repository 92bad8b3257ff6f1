package compact

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxStepRecordBytes bounds the pages that one transaction replaces.
	maxStepRecordBytes = 1 << 20
	// maxJoinedPageBytes is the encoded size up to which pages with placeholders are joined. They are often written again.
	maxJoinedPageBytes = 4 << 10
)

// freeStep is one transaction. It replaces refs in consecutive pages, and has at most one new object.
type freeStep struct {
	*pageRewrite
	// edits are the ones that the step carries out.
	edits map[queue.Offset]*refEdit
	// isFull is set if the last page has edits that are left to the next step.
	isFull bool
}

// freeWindow plans and carries out the edits of consecutive pages.
func (f *freeing) freeWindow(ctx context.Context, pages []pageItem) error {
	edits, err := f.plan(ctx, pages)
	for len(pages) > 0 && err == nil {
		step := f.nextStep(pages, edits)
		var last pageItem
		if last, err = f.commitStep(ctx, step); err != nil {
			return err
		}
		pages = pages[len(step.pages):]
		if step.isFull {
			pages = slices.Insert(pages, 0, last)
		}
		switch {
		case len(pages) == 0:
			f.next = max(f.next, last.page.Next())
		case len(step.data) > 0: // the next pass plans the rest of the window again
			err = f.checkYield(ctx)
		}
	}
	return err
}

// nextStep takes the edits of the first pages out of edits. Its copies end after a large body, so that two of those never share an
// object unless they have shared a ref.
func (f *freeing) nextStep(pages []pageItem, edits map[queue.Offset]*refEdit) *freeStep {
	step := &freeStep{edits: make(map[queue.Offset]*refEdit)}
	n, size, copied := 0, 0, int64(0)
	for ; n < min(len(pages), maxPages) && !step.isFull && size < maxStepRecordBytes && len(step.edits) < maxRuns; n++ {
		size += pages[n].size
		for ref := range record.RefsIn(pages[n].page) {
			switch edit := edits[ref.Offset]; {
			case edit == nil:
			case edit.kept > 0 && copied >= largeBodyBytes:
				step.isFull = true
			default:
				step.edits[ref.Offset], copied = edit, copied+edit.kept
				delete(edits, ref.Offset)
			}
		}
	}
	step.pageRewrite = f.newRewrite(f.sc.ID, pages[:n:n], true)
	return step
}

// commitStep replaces the pages of a step, records their old runs as garbage, and counts what it frees, all in one transaction. It
// returns the last page as it then is.
func (f *freeing) commitStep(ctx context.Context, step *freeStep) (last pageItem, _ error) {
	ctx, cancel := context.WithTimeout(ctx, record.MoveTimeout) // the orphan sweep relies on a timely commit
	defer cancel()
	if err := f.copyPieces(ctx, step); err != nil {
		return last, err
	}
	freed := f.applyEdits(step)
	lists := step.assignOwnership()
	var ops []meta.Op
	for _, swap := range f.joinPages(step) {
		last = swap.old[0]
		if len(swap.old) > 1 || !slices.Equal(record.RunsIn(swap.page), record.RunsIn(last.page)) {
			writes := swap.ops(f.IDs)
			put, _ := writes[0].(meta.Put)
			ops, last = append(ops, writes...), pageItem{swap.page, put.Version, encodedSize(swap.page.Refs)}
		}
	}
	if len(ops) == 0 {
		return last, nil
	}
	f.changed = true
	if len(step.data) > 0 {
		copies := record.Run{Object: step.object, Count: lists.New[0].Total, Total: lists.New[0].Total}
		adopt, err := f.putPending(ctx, copies, step.data, unchangedBefore(ops, step.pages))
		if err != nil {
			return last, err
		}
		ops = append(ops, adopt)
	}
	for runs := range slices.Chunk(f.needRelease(lists.Old), maxRuns) {
		ops = append(ops, record.PutGarbage(f.Clock.Millis(), f.IDs, runs...))
	}
	return last, f.commitFreed(ctx, ops, freed)
}

// unchangedBefore returns a check that fails once the first of ops has replaced its page.
func unchangedBefore(ops []meta.Op, pages []pageItem) meta.Check {
	i := slices.IndexFunc(pages, func(item pageItem) bool { return item.page.Key() == ops[0].Target() })
	return meta.Check{Key: ops[0].Target(), If: meta.At(pages[i].version), Kind: meta.KindPage}
}

// copyPieces adds the pieces that stay to the step's object. It gives up the edits whose batches are damaged, and those for which
// the disk has no room.
func (f *freeing) copyPieces(ctx context.Context, step *freeStep) error {
	for _, item := range step.pages {
		for ref := range record.RefsIn(item.page) {
			edit := step.edits[ref.Offset]
			if edit == nil || edit.kept == 0 {
				continue
			}
			if !f.hasRoomToFree(int64(len(step.data)) + edit.kept) {
				f.wait(ref.Offset)
				delete(step.edits, ref.Offset)
				continue
			}
			copied, err := f.copyEdit(ctx, step, edit)
			if err != nil {
				return err
			}
			if !copied {
				delete(step.edits, ref.Offset)
			}
		}
	}
	return nil
}

func (f *freeing) copyEdit(ctx context.Context, step *freeStep, edit *refEdit) (copied bool, _ error) {
	var kept []*record.Ref
	for i := range edit.pieces {
		if !edit.pieces[i].Dropped() {
			kept = append(kept, &edit.pieces[i])
		}
	}
	batches, err := f.Service.readBatches(ctx, kept)
	if err != nil || slices.ContainsFunc(batches, func(data []byte) bool { return data == nil }) {
		return false, err
	}
	for i, r := range kept {
		if err := f.addBatch(step.pageRewrite, r, batches[i]); err != nil {
			return false, err
		}
	}
	return true, nil
}

// hasRoomToFree reports whether a copy fits that lets a larger object go. It may use more of the reserve than results can, because
// these may be waiting for that space.
func (s *Service) hasRoomToFree(size int64) bool {
	u := s.Disk.Usage()
	return u.Total == 0 || u.Free-size >= u.Reserve/4
}

// applyEdits sets the new refs of a step, and returns the messages and bytes that leave the topic. Those below the start have
// left already.
//
// The bytes of a shared segment stay in its placeholders until the start passes them. Each topic that reads the segment has
// its own running totals, which one write cannot correct.
func (f *freeing) applyEdits(step *freeStep) (freed record.Dropped) {
	start := f.sc.head.Start
	for i, item := range step.pages {
		step.refs[i] = nil
		offset := item.page.First
		for _, old := range item.page.Refs {
			end, edit := offset+queue.Offset(old.Count), step.edits[offset]
			if edit == nil {
				step.refs[i], offset = append(step.refs[i], old), end
				continue
			}
			f.noteReleased(&old)
			bytes := old.BytesOfLast(end - min(start, end))
			for _, piece := range edit.pieces {
				offset += queue.Offset(piece.Count)
				readable := min(offset-min(start, offset), queue.Offset(piece.Count))
				if piece.Dropped() {
					freed.Messages += uint64(readable)
				} else {
					bytes -= min(bytes, piece.BytesOfLast(readable))
				}
				if piece.Dropped() && !f.sc.shared {
					piece.Bytes = 0
				}
				step.refs[i] = append(step.refs[i], piece)
			}
			if !f.sc.shared {
				freed.Bytes += bytes
			}
		}
	}
	return freed
}

// joinPages returns the new pages of a step, including those that do not change. Neighbouring placeholders become one, and so do small
// pages that have any, so a long run of freed jobs takes almost no space.
func (f *freeing) joinPages(step *freeStep) (swaps []pageSwap) {
	for i, item := range step.pages {
		page := &record.RefPage{Segment: f.sc.ID, First: item.page.First, Rolled: item.page.Rolled}
		f.appendJoining(page, step.refs[i])
		if n := len(swaps); n > 0 && canJoin(swaps[n-1].page, page) {
			previous := &swaps[n-1]
			f.appendJoining(previous.page, page.Refs)
			previous.page.Rolled, previous.old = max(previous.page.Rolled, page.Rolled), append(previous.old, item)
		} else {
			swaps = append(swaps, pageSwap{page, []pageItem{item}})
		}
	}
	return swaps
}

func canJoin(a, b *record.RefPage) bool {
	hasFreed := func(p *record.RefPage) bool {
		return slices.ContainsFunc(p.Refs, func(r record.Ref) bool { return r.Freed() })
	}
	return hasFreed(a) && hasFreed(b) && encodedSize(a.Refs)+encodedSize(b.Refs) <= maxJoinedPageBytes
}

// appendJoining appends refs to a page. It joins no placeholders across the start, because the bytes below that are counted.
func (f *freeing) appendJoining(page *record.RefPage, refs []record.Ref) {
	offset, start := page.Next(), f.sc.head.Start
	for _, r := range refs {
		end := offset + queue.Offset(r.Count)
		if n := len(page.Refs); n > 0 && r.Freed() && page.Refs[n-1].Freed() {
			previous := &page.Refs[n-1]
			crossesStart := offset-queue.Offset(previous.Count) < start && start < end
			if !crossesStart && previous.Count+r.Count <= queue.MaxBatchRecords {
				joined := record.FreedRef(previous.Count+r.Count, max(previous.Created, r.Created))
				joined.Bytes = previous.Bytes + r.Bytes
				*previous, offset = joined, end
				continue
			}
		}
		page.Refs, offset = append(page.Refs, r), end
	}
}

// commitFreed commits ops with the counts and the guards of a drop that does not move the start.
func (f *freeing) commitFreed(ctx context.Context, ops []meta.Op, freed record.Dropped) error {
	stored := f.sc.stored
	drop := &segmentCut{
		Segment: f.sc.Segment, version: f.sc.version, archived: f.sc.archived, head: stored,
		cut: stored.Start, bytesBelowStart: stored.Dropped, cutBytes: freed.Bytes,
	}
	if freed.Messages > 0 {
		drop.dropped = map[record.DropReason]record.Dropped{record.DropConsumed: freed}
	}
	err := f.truncate(ctx, func(ctx context.Context, counts []meta.Op) error { return f.commit(ctx, slices.Concat(ops, counts)) }, drop)
	if err == nil {
		f.sc.version = drop.version
		f.setHead(drop.head)
	}
	return err
}
