package compact

import (
	"context"
	"slices"
	"sort"

	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// minGapBytes is the size from which finished messages in the middle of a batch are worth the two refs that their removal adds.
	minGapBytes = 512
	// maxSplitPageBytes bounds the encoded size to which a page grows when its refs are split.
	maxSplitPageBytes = 192 << 10
	// pieceBytes is roughly what the location of a piece and a placeholder after it add to the size of the original ref.
	pieceBytes = 96
)

// freeing is one examination of the refs behind a segment's cut.
type freeing struct {
	*retentionPass
	sc     *segmentCut
	needs  *needs
	commit commitFunc
	// A ref is old enough if it became visible no later than old.
	old           queue.Millis
	isDeadLetters bool
	// overLimit is as for freeFinished. eager makes even the smallest gain worth a write.
	overLimit, eager bool
	// next is the offset below which the refs are examined. waitsFrom is that of the first one that has to be examined again.
	next, waitsFrom queue.Offset
	changed         bool
}

func (rp *retentionPass) newFreeing(sc *segmentCut, n *needs, overLimit bool) *freeing {
	f := &freeing{retentionPass: rp, sc: sc, needs: n, overLimit: overLimit, next: sc.cut, waitsFrom: queue.MaxOffset}
	f.isDeadLetters = rp.topic.FreesSpentLetters()
	f.eager = f.isDeadLetters || overLimit
	f.old = rp.now.Add(-rp.Age) // until then, its writer may search for a ref
	if !f.isDeadLetters {
		f.old = min(f.old, rp.now.Add(-rp.topic.Config.Retention.Consumed))
	}
	return f
}

func (f *freeing) wait(from queue.Offset) { f.waitsFrom = min(f.waitsFrom, from) }

// run examines the pages from f.next on. It takes those that share objects together, to see all refs to each object.
func (f *freeing) run(ctx context.Context, commit commitFunc) error {
	f.commit = commit
	if err := f.rollTail(ctx); err != nil {
		return err
	}
	var window []pageItem
	objects, size := make(map[string]bool), 0
	from := max(f.sc.cut+1, f.next) - 1 // new placeholders join those of the previous page
	for item, err := range f.pages(ctx, f.sc.ID, from, queue.MaxOffset) {
		if err != nil {
			return err
		}
		page := item.page
		if len(window) > 0 && page.First != window[len(window)-1].page.Next() {
			return errPagesChanged(f.sc.ID)
		}
		isLinked := slices.ContainsFunc(page.Refs, func(r record.Ref) bool { return objects[r.Object] })
		if !isLinked && page.First > f.needs.reached {
			break
		}
		if page.Rolled >= f.now.Add(-f.Age) || !isLinked && page.Refs[0].VisibleAt() > f.old && page.Rolled > f.old {
			if err := f.waitFor(ctx, item); err != nil {
				return err
			}
			break
		}
		if !isLinked && len(window) >= maxPages || size >= maxPageRangeBytes {
			if err := f.freeWindow(ctx, window); err != nil {
				return err
			}
			if err := f.checkYield(ctx); err != nil {
				return err
			}
			window, objects, size = nil, make(map[string]bool), 0
		}
		window, size = append(window, item), size+item.size
		for ref := range record.RefsIn(page) {
			objects[ref.Object] = true
		}
	}
	return f.freeWindow(ctx, window)
}

// waitFor leaves a page that is too young to a later pass. A tail that has just been rolled can have old jobs all the same, which the
// size limit must not count.
func (f *freeing) waitFor(ctx context.Context, item pageItem) error {
	f.wait(item.page.First)
	if !f.overLimit {
		return nil
	}
	edits, err := f.plan(ctx, []pageItem{item})
	for offset, edit := range edits {
		if offset >= f.sc.cut {
			f.freedSoon += uint64(edit.freed)
		}
	}
	return err
}

// rollTail reads the head again, and rolls its tail if that has something to free. Only refs in pages can be replaced.
func (f *freeing) rollTail(ctx context.Context) error {
	if err := f.reloadHead(ctx); err != nil {
		return err
	}
	head := f.sc.stored
	if head.TailFirst > f.needs.reached {
		return nil
	}
	edits, err := f.plan(ctx, []pageItem{{page: &record.RefPage{First: head.TailFirst, Refs: head.Tail}}})
	if err != nil || len(edits) == 0 {
		return err
	}
	f.changed = true
	if err := f.Log.Roll(ctx, head); err != nil {
		return err
	}
	return f.reloadHead(ctx)
}

func (f *freeing) reloadHead(ctx context.Context) error {
	head, err := f.Log.Head(ctx, f.sc.ID)
	if err == nil {
		f.setHead(head)
	}
	return err
}

func (f *freeing) setHead(stored *record.Head) {
	f.sc.stored = stored
	if !f.sc.shared {
		f.sc.head = stored
		return
	}
	f.sc.head = f.lineage.Bounded(stored, f.topic.Start)
}

// refEdit replaces one ref by placeholders, and by pieces of it that must be copied out of its object.
type refEdit struct {
	pieces []record.Ref
	// freed and kept are the sizes of the placeholders and of the other pieces.
	freed, kept int64
	// freesLarge is set if the placeholders have a large body.
	freesLarge bool
}

func (e *refEdit) addPlaceholder(r *record.Ref, count int, bytes int64) {
	placeholder := record.FreedRef(uint32(count), r.VisibleAt())
	placeholder.Bytes = bytes
	e.pieces, e.freed = append(e.pieces, placeholder), e.freed+storedBytes(&placeholder)
}

func (e *refEdit) addCopy(r record.Ref) {
	e.pieces, e.kept = append(e.pieces, r), e.kept+storedBytes(&r)
}

// storedBytes is the size of a ref's bodies and index entries, so that empty messages count too.
func storedBytes(r *record.Ref) int64 { return r.Bytes + int64(r.Count)*indexEntryBytes }

// objectUse sums up the refs to one object.
type objectUse struct {
	edits       map[queue.Offset]*refEdit
	first       queue.Offset
	freed, kept int64
	// unseen counts the object's messages that no examined ref has. They are dropped, or in other segments or delayed entries.
	unseen int64
	// isLarge means that the object may have a large body. isBorrowed means that it was written for another topic.
	freesLarge, isYoung, isLarge, isBorrowed bool
}

// worthFreeing reports whether the edits of the object's refs gain enough for the copies that they need.
func (u *objectUse) worthFreeing(eager bool) bool {
	keepsUnknownBodies := u.isLarge && (u.unseen > 0 || u.isBorrowed)
	return u.freesLarge || keepsUnknownBodies || u.freed > 0 && (eager || u.freed >= u.kept)
}

// plan returns the edits of consecutive pages, by the offsets of their refs.
func (f *freeing) plan(ctx context.Context, pages []pageItem) (map[queue.Offset]*refEdit, error) {
	uses := make(map[objectShare]*objectUse)
	for _, item := range pages {
		room := maxSplitPageBytes - encodedSize(item.page.Refs)
		for ref := range record.RefsIn(item.page) {
			key := objectShare{object{ref.Object, ref.Inline}, ref.Reference}
			if uses[key] == nil {
				uses[key] = &objectUse{edits: make(map[queue.Offset]*refEdit), first: ref.Offset, unseen: int64(ref.Total)}
			}
			if err := f.addUse(ctx, uses[key], ref, &room); err != nil {
				return nil, err
			}
		}
	}
	edits := make(map[queue.Offset]*refEdit)
	for _, use := range uses {
		switch {
		case !use.worthFreeing(f.eager):
		case use.isYoung:
			f.wait(use.first)
		default:
			for offset, edit := range use.edits {
				edits[offset] = edit
			}
		}
	}
	for _, item := range pages {
		f.omitSmallGain(item.page, edits)
	}
	return edits, nil
}

func (f *freeing) addUse(ctx context.Context, use *objectUse, ref record.StoredRef, room *int) error {
	edit, err := f.editOf(ctx, ref, room)
	if err != nil {
		return err
	}
	if edit.kept == 0 || f.canCopyPieces(edit) {
		use.edits[ref.Offset] = edit
	}
	use.freed, use.kept, use.unseen = use.freed+edit.freed, use.kept+edit.kept, use.unseen-int64(ref.Count)
	use.freesLarge = use.freesLarge || edit.freesLarge
	use.isYoung = use.isYoung || ref.VisibleAt() > f.old
	use.isLarge = use.isLarge || mayShareLargeBody(ref.Ref)
	use.isBorrowed = use.isBorrowed || ref.BorrowsObject()
	return nil
}

// mayShareLargeBody reports whether a ref's object may have a large body. A ref shows the size of only its own batch, and the object of
// a message that was delayed or moved can have others.
func mayShareLargeBody(r *record.Ref) bool {
	return r.Kind == record.RefBatch && !r.Inline && (isMerged(r.Object) || r.Pos+r.Len >= largeBodyBytes || r.Visible != 0)
}

func (f *freeing) canCopyPieces(edit *refEdit) bool {
	return edit.kept <= maxRewriteBytes && !slices.ContainsFunc(edit.pieces, func(r record.Ref) bool { return !r.Dropped() && !f.canCopy(&r) })
}

// omitSmallGain removes the edits of a page if they free only a small part of it, and concern no other page. Where requests are paid,
// a page is thus not written again for each of its small jobs.
func (f *freeing) omitSmallGain(page *record.RefPage, edits map[queue.Offset]*refEdit) {
	if !f.PaidCalls || f.eager {
		return
	}
	var freed, total int64
	for ref := range record.RefsIn(page) {
		total += storedBytes(ref.Ref)
		if edit := edits[ref.Offset]; edit != nil {
			if !ref.Inline && (edit.kept > 0 || ref.Count < ref.Total) {
				return
			}
			freed += edit.freed
		}
	}
	if freed >= largeBodyBytes || 2*freed >= total {
		return
	}
	for ref := range record.RefsIn(page) {
		delete(edits, ref.Offset)
	}
}

// neededIn returns the needed messages of a ref.
func (f *freeing) neededIn(ref record.StoredRef) []record.OffsetRange {
	all := f.needs.ranges
	from := sort.Search(len(all), func(i int) bool { return all[i].Hi > ref.Offset })
	to := sort.Search(len(all), func(i int) bool { return all[i].Lo >= ref.End() })
	return rangeset.Intersect([]record.OffsetRange{{Lo: ref.Offset, Hi: ref.End()}}, all[from:to])
}

// editOf returns the edit that would take a ref out of its object. room is how many bytes its page may still grow.
func (f *freeing) editOf(ctx context.Context, ref record.StoredRef, room *int) (*refEdit, error) {
	whole, needed := &refEdit{}, f.neededIn(ref)
	kept := rangeset.Len(needed)
	if kept == 0 {
		whole.addPlaceholder(ref.Ref, int(ref.Count), ref.Bytes)
		whole.freesLarge = ref.Bytes >= largeBodyBytes
		return whole, nil
	}
	whole.addCopy(*ref.Ref)
	mayGain := f.eager || ref.Bytes >= largeBodyBytes || 2*kept <= int(ref.Count)
	if kept == int(ref.Count) || !mayGain {
		return whole, nil
	}
	if ref.VisibleAt() > f.old {
		f.wait(ref.Offset)
		return whole, nil
	}
	sizes, err := f.bodySizes(ctx, ref.Ref)
	if sizes == nil {
		return whole, err
	}
	cost := encodedSize([]record.Ref{*ref.Ref}) + pieceBytes
	for minGap := int64(minGapBytes); minGap < 4*max(storedBytes(ref.Ref), minGapBytes); minGap *= 4 {
		edit := splitAround(ref, needed, sizes, minGap)
		if grown := cost * len(edit.pieces); edit.freed > 0 && grown <= *room {
			*room -= grown
			return edit, nil
		}
	}
	return whole, nil
}

// bodySizes returns the size of each body of a batch ref, or nil if its index is unreadable.
func (f *freeing) bodySizes(ctx context.Context, r *record.Ref) (sizes []int64, _ error) {
	index, _, err := f.Log.Index(ctx, r)
	if logview.IsUnreadable(err) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	for _, e := range index.EntriesOf(int(r.First), int(r.Count)) {
		sizes = append(sizes, e.BodyLen)
	}
	if len(sizes) != int(r.Count) {
		return nil, nil
	}
	return sizes, nil
}

// splitAround returns the edit that replaces each run of at least minGap bytes that is not needed. Each large body that stays becomes
// a piece of its own, so that freeing it later takes no further split.
func splitAround(ref record.StoredRef, needed []record.OffsetRange, sizes []int64, minGap int64) *refEdit {
	sum := func(from, to int) (bytes int64) {
		for _, size := range sizes[from:to] {
			bytes += size
		}
		return bytes
	}
	edit, next := &refEdit{}, 0
	keepUpTo := func(end int) {
		for next < end {
			to := next + 1
			for to < end && max(sizes[to-1], sizes[to]) < max(largeBodyBytes, minGap) {
				to++
			}
			piece := *ref.Ref
			piece.Cut(uint32(next), uint32(to-next))
			piece.Bytes = sum(next, to)
			edit.addCopy(piece)
			next = to
		}
	}
	for _, gap := range rangeset.Subtract([]record.OffsetRange{{Lo: ref.Offset, Hi: ref.End()}}, needed) {
		from, to := int(gap.Lo-ref.Offset), int(gap.Hi-ref.Offset)
		if bytes := sum(from, to); bytes+int64(to-from)*indexEntryBytes >= minGap {
			keepUpTo(from)
			edit.addPlaceholder(ref.Ref, to-from, bytes)
			edit.freesLarge = edit.freesLarge || slices.Max(sizes[from:to]) >= largeBodyBytes
			next = to
		}
	}
	keepUpTo(len(sizes))
	return edit
}

func encodedSize(refs []record.Ref) (size int) {
	var buf []byte
	for i := range refs {
		buf = record.AppendRef(buf[:0], &refs[i])
		size += len(buf)
	}
	return size
}
