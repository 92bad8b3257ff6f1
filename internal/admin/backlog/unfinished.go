package backlog

import (
	"context"
	"maps"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file checks many messages at once, for the requests that wait for their end.

const (
	// A search for one message's leaf costs about as much as leavesPerSearch leaves of a scan. Up to maxSearches messages get no scan.
	leavesPerSearch = 16
	maxSearches     = 2
)

// Unfinished returns those of the messages that a subscription has yet to finish. One read has the cursors, heads and cancel marks
// of all of them. Messages that have moved to leaves add a query, and the refs of older ones come from cached pages. No read is needed
// if this process has just finished them all.
//
// The reads are no snapshot, so the result may lack an unfinished message, and only MessageStatusIn can tell what has become of it.
// Errors are those of the stores.
func (s *Service) Unfinished(ctx context.Context, m *catalog.Map, sub *record.Subscription, ids []queue.MessageID) (map[queue.MessageID]bool, error) {
	bySegment := make(map[queue.SegmentID][]queue.Offset)
	for _, id := range ids {
		bySegment[id.Segment] = append(bySegment[id.Segment], id.Offset)
	}
	if s.hasJustFinished(sub, bySegment) {
		return nil, nil
	}
	segments, err := m.FindEach(ctx, slices.Sorted(maps.Keys(bySegment)))
	if err != nil {
		return nil, err
	}
	var keys []meta.Key
	for _, seg := range segments {
		slices.Sort(bySegment[seg.ID])
		keys = append(keys, record.CursorKey(sub.ID, seg.ID), record.HeadKey(seg.ID))
		keys = append(keys, cancelMarksKeys(sub, seg.ID, bySegment[seg.ID])...)
	}
	items, err := meta.GetDistinct(ctx, s.Meta, keys)
	if err != nil {
		return nil, err
	}
	unfinished := make(map[queue.MessageID]bool, len(ids))
	for _, seg := range segments {
		offsets, err := s.unfinishedIn(ctx, cursors.LeafSearch{Map: m, Subscription: sub, Segment: seg}, bySegment[seg.ID], items)
		if err != nil {
			return nil, err
		}
		for _, off := range offsets {
			unfinished[queue.MessageID{Segment: seg.ID, Offset: off}] = true
		}
	}
	return unfinished, nil
}

// hasJustFinished reports whether cached cursors show all offsets as finished. Newer ones would too, so only the opposite needs a read.
func (s *Service) hasJustFinished(sub *record.Subscription, bySegment map[queue.SegmentID][]queue.Offset) bool {
	if s.RecentCursor == nil {
		return false
	}
	for segment, offsets := range bySegment {
		cur := s.RecentCursor(record.CursorKey(sub.ID, segment))
		if cur == nil {
			return false
		}
		open := cursors.UnfinishedIn(cur)
		if slices.ContainsFunc(offsets, func(off queue.Offset) bool { return off < cur.Leaves.End || off >= cur.Next || covers(open, off) }) {
			return false
		}
	}
	return true
}

// cancelMarksKeys returns the keys of the blocks that have the ascending offsets.
func cancelMarksKeys(sub *record.Subscription, segment queue.SegmentID, offsets []queue.Offset) (keys []meta.Key) {
	for i, off := range offsets {
		if sub.JobQueue && (i == 0 || cancelBlock(off) != cancelBlock(offsets[i-1])) {
			keys = append(keys, record.CancelMarksKey(sub, queue.MessageID{Segment: segment, Offset: off}))
		}
	}
	return keys
}

func cancelBlock(off queue.Offset) queue.Offset { return off - off%record.CancelBlock }

// unfinishedIn is Unfinished for the ascending offsets of one segment. items has its records.
func (s *Service) unfinishedIn(
	ctx context.Context, g cursors.LeafSearch, offsets []queue.Offset, items map[meta.Key]meta.Item,
) (unfinished []queue.Offset, _ error) {
	sub, seg := g.Subscription, g.Segment
	head, _ := items[record.HeadKey(seg.ID)].Record.(*record.Head)
	if head == nil {
		return nil, nil
	}
	s.Views.Log.NoteHead(head)
	v := s.Views.NewView(g.Map, seg, s.Clock.Millis())
	v.SetHead(head)

	marks := make(map[queue.Offset]*record.CancelMarks)
	for _, key := range cancelMarksKeys(sub, seg.ID, offsets) {
		if block, ok := items[key].Record.(*record.CancelMarks); ok {
			marks[block.First] = block
		}
	}
	offsets = slices.DeleteFunc(offsets, func(off queue.Offset) bool {
		return hasPassed(sub, seg, off) || marks[cancelBlock(off)].IsCancelled(off)
	})
	first, _ := items[record.CursorKey(sub.ID, seg.ID)].Record.(*record.Cursor)
	inCursor, err := s.unfinishedInCursor(ctx, g, first, offsets)
	if err != nil {
		return nil, err
	}
	for _, off := range offsets {
		if !covers(inCursor, off) {
			continue
		}
		deliverable, err := isDeliverable(ctx, v, sub, off)
		if err != nil {
			return nil, err
		}
		if deliverable {
			unfinished = append(unfinished, off)
		}
	}
	return unfinished, nil
}

// unfinishedInCursor returns ranges that have the unfinished ones of the offsets. first is the cursor's first record, or nil.
func (s *Service) unfinishedInCursor(
	ctx context.Context, g cursors.LeafSearch, first *record.Cursor, offsets []queue.Offset,
) (found []record.OffsetRange, _ error) {
	if first == nil {
		return []record.OffsetRange{{Hi: queue.MaxOffset}}, nil
	}
	found = rangeset.Union(append(cursors.UnfinishedIn(first), record.OffsetRange{Lo: first.Next, Hi: queue.MaxOffset}))
	inLeaves := slices.DeleteFunc(slices.Clone(offsets), func(off queue.Offset) bool { return off >= first.Leaves.End || covers(found, off) })
	if len(inLeaves) > maxSearches {
		scanned, complete, err := s.scanLeaves(ctx, first, leavesPerSearch*len(inLeaves))
		found = rangeset.Union(append(found, scanned...))
		if err != nil || complete {
			return found, err
		}
	}
	for _, off := range inLeaves {
		if covers(found, off) {
			continue
		}
		leaf, _, err := s.Cursors.FindLeaf(ctx, g, record.OffsetRange{Lo: off, Hi: off + 1}, first.Leaves)
		if err != nil {
			return nil, err
		}
		found = rangeset.Union(append(found, cursors.UnfinishedIn(leaf)...))
	}
	return found, nil
}

// scanLeaves returns the unfinished messages of a cursor's leaves, unless it has more than limit. It then returns some of them.
func (s *Service) scanLeaves(ctx context.Context, first *record.Cursor, limit int) (found []record.OffsetRange, complete bool, _ error) {
	q := record.AllLeaves(first.Subscription, first.Segment)
	q.Limit = min(limit, meta.MaxQueryLimit)
	for leaf, err := range meta.Records[*record.Cursor](ctx, first.Leaves.In(s.Meta), q) {
		if err != nil {
			return nil, false, err
		}
		found = append(found, cursors.UnfinishedIn(leaf)...)
		limit--
		if limit == 0 {
			return found, false, nil
		}
	}
	return found, true, nil
}

func covers(ranges []record.OffsetRange, off queue.Offset) bool {
	return rangeset.Covers(ranges, record.OffsetRange{Lo: off, Hi: off + 1})
}

// isDeliverable reports whether a message exists and is meant for the subscription. It reads the batch's index only if the ref leaves a doubt.
func isDeliverable(ctx context.Context, v *logview.View, sub *record.Subscription, off queue.Offset) (bool, error) {
	loc, ok, _, err := v.ForReader(sub.Name).Locate(ctx, off)
	if !ok {
		return false, err
	}
	if len(sub.Filter.Headers) == 0 && cursors.DroppedOf(v, loc.Ref, v.Now) == cursors.NoneDropped {
		return true, nil
	}
	msg, err := stateInLog(ctx, v, sub, PendingMessage{ID: queue.MessageID{Segment: v.ID, Offset: off}, State: PendingReady}, false)
	return msg.State == PendingReady, err
}
