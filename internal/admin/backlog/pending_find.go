package backlog

import (
	"cmp"
	"context"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// This file finds the cursor records that hold the messages of an operator's action.

// changeOffsets applies the action to the given messages, in whichever records of the segment's cursor they are.
func (c *segmentChange) changeOffsets(ctx context.Context, wanted []record.OffsetRange) error {
	first, err := c.s.Cursors.Read(ctx, record.CursorKey(c.sub.ID, c.seg.ID))
	if err != nil {
		return err
	}
	if first == nil || wanted[len(wanted)-1].Hi > first.Next {
		if err := c.admitUnclaimed(ctx, first, wanted); err != nil {
			return err
		}
	}
	absent, first, err := c.changeRecord(ctx, first, wanted)
	if err != nil || first == nil {
		return err
	}
	return c.changeInLeaves(ctx, rangeset.Intersect(absent, []record.OffsetRange{{Hi: first.Leaves.End}}), first.Leaves)
}

// admitUnclaimed prepares for wanted messages that no claim has reached, and excludes those that are out of range. first
// is the cursor's first record, or nil. The head is read after it, so that the head is never behind the cursor.
func (c *segmentChange) admitUnclaimed(ctx context.Context, first *record.Cursor, wanted []record.OffsetRange) error {
	c.view.Reset()
	if err := c.view.LoadHead(ctx); err != nil {
		return err
	}
	c.unclaimedEnd, c.initial = c.view.Head.Next, cursors.Initial(c.sub, c.seg, c.view.Head)
	if c.req.Action.Finishes() && !c.cancels() {
		// The messages that precede a finished one become retries, and a claim scans only so many of those.
		reach := max(cmp.Or(first, c.initial).Next, c.view.Start) + cursors.MaxScanSkips
		c.exclude(rangeset.Subtract(wanted, []record.OffsetRange{{Hi: reach}}), unchangedTooFarAhead)
	}
	c.exclude(rangeset.Subtract(wanted, []record.OffsetRange{{Hi: c.unclaimedEnd}}), unchangedNotFound)
	return nil
}

// changeInLeaves applies the action to those of the given messages that are in leaves.
func (c *segmentChange) changeInLeaves(ctx context.Context, wanted []record.OffsetRange, leaves record.Leaves) error {
	g := cursors.LeafSearch{Map: c.m, Subscription: c.sub, Segment: c.seg}
	var notFound []record.OffsetRange
	for splits := 0; len(wanted) > 0; {
		next := []record.OffsetRange{{Lo: wanted[0].Lo, Hi: wanted[0].Lo + 1}}
		leaf, covered, err := c.s.Cursors.FindLeaf(ctx, g, wanted[0], leaves)
		if err != nil && !logview.IsUnreadable(err) {
			return err
		}
		inLeaf := rangeset.Intersect(wanted, cursors.UnfinishedIn(leaf))
		notFound = append(notFound, rangeset.Subtract(next, inLeaf)...)
		wanted = rangeset.Subtract(rangeset.Subtract(rangeset.Subtract(wanted, next), covered), inLeaf)
		if len(inLeaf) == 0 {
			continue
		}
		absent, latest, err := c.changeRecord(ctx, leaf, inLeaf)
		if err != nil {
			return err
		}
		if len(absent) > 0 && cursors.MayHaveSplit(leaf, latest) {
			splits++
			if splits > maxOperatorConflicts {
				return c.tooManyConflicts()
			}
			wanted = rangeset.Union(append(wanted, absent...))
		}
	}
	if !c.sub.TracksKeys() {
		return nil
	}
	return c.searchChains(ctx, rangeset.Union(notFound), leaves)
}

// searchChains looks for messages in all chains. A message is not in the chain that FindLeaf derives from its key if its
// index has become unreadable. The search reads as many leaves as Status does.
func (c *segmentChange) searchChains(ctx context.Context, wanted []record.OffsetRange, leaves record.Leaves) error {
	if len(wanted) == 0 {
		return nil
	}
	limit := readLimit{limit: StatusReads * leavesPerRead}
	for leaf, err := range meta.Records[*record.Cursor](ctx, leaves.In(c.s.Meta), record.AllLeaves(c.sub.ID, c.seg.ID)) {
		if err != nil {
			return err
		}
		if inLeaf := rangeset.Intersect(wanted, cursors.UnfinishedIn(leaf)); len(inLeaf) > 0 {
			if _, _, err := c.changeRecord(ctx, leaf, inLeaf); err != nil {
				return err
			}
			wanted = rangeset.Subtract(wanted, inLeaf)
		}
		if len(wanted) == 0 || !limit.take() {
			break
		}
	}
	return nil
}
