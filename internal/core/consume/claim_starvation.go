package consume

import (
	"context"
	"errors"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file keeps messages that always fail from starving others.
//
// The messages that are scanned first can exhaust a shared limit: the size of the response, its one slot for a large or isolated
// message, the in-flight limit, or a key's tokens. So each level of a claim reverses its scan order with a fixed probability.
//
// The guarantee is this: while consumers claim, every due message that ordering and limits permit is delivered within a bounded
// number of other deliveries, even if the workers are never idle. The choices are random (claim_choice.go), so the bound holds
// with a probability that quickly approaches one. Each of these can starve what follows it, and so has a rule:
//   - Redeliveries, before the new, skipped or deferred messages of their record.
//   - Low offsets, before the redeliveries of other keys.
//   - The leaf with the oldest index entry, before other leaves.
//   - A chain with a backlog, or with several index entries, before other chains.
//   - The first leaf of an unordered chain, before its later leaves.
//   - Redeliveries in leaves, before deferred floods.
//   - Keys with nothing in flight, before those that a fair claim has passed over.
//   - Leaves, before the first record.
//   - An expired claim that keeps its place within max_in_flight, before all others.
//
// Storing whose turn it is would make claims from leaves conditional on the first record.

// One in reorderOneIn claims changes the order in which it visits records.
const reorderOneIn = 4

// Reorders reports whether this claim is one of those.
func (c *claimPass) Reorders(what string, seg queue.SegmentID) bool {
	return c.Choose(what, seg, reorderOneIn) == reorderOneIn-1
}

// leavesYieldToNew reports whether to claim from the first record before the leaves, because a share of the response would not suffice for
// its new messages. It looks ahead, because claims from leaves are written before that record is scanned.
func (g *claimGroup) leavesYieldToNew(ctx context.Context, turn *segmentTurn) bool {
	c, inFlight := g.members[0], turn.inFlightElsewhere+cursors.CountAgainstLimit(g.sub, turn.first, g.now)
	nearLimit := g.MessagesLeft > 1 && g.sub.MaxInFlight-inFlight < g.MessagesLeft
	return (nearLimit || c.isLarge(ctx, turn.view, turn.first.Next)) && c.Choose("new before leaves", turn.seg.ID, 2) == 1
}

// errLeavesYield ends a search of the leaves before it has claimed anything, so that the first record comes first.
var errLeavesYield = errors.New("the leaves yield to the first record")

// yieldToFirstRecord is called when a search has found due leaves. It returns errLeavesYield or nil, and makes that choice once.
func (g *claimGroup) yieldToFirstRecord(turn *segmentTurn) error {
	competes := turn.firstRecordCompetes
	turn.firstRecordCompetes = false
	if competes && g.members[0].Reorders("first record first", turn.seg.ID) {
		return errLeavesYield
	}
	return nil
}

// isLarge reports whether a message exceeds half of the byte budget, and so may fit only as the first of the response. A claim of
// one message need not know.
func (c *claimPass) isLarge(ctx context.Context, v *logview.View, off queue.Offset) bool {
	if !c.LimitsBytes || c.NonEmpty || c.MessagesLeft == 1 || off < v.Start {
		return false
	}
	loc, ok, _ := v.RefAt(ctx, off) // the scan reports an error
	if !ok || loc.Ref.Bytes <= c.BytesLeft/2 {
		return false
	}
	if loc.Ref.Count == 1 {
		return true
	}
	entries, err := v.IndexEntries(ctx, loc, record.OffsetRange{Lo: off, Hi: off + 1})
	return err == nil && len(entries) > 0 && entries[0].Bytes > c.BytesLeft/2
}

// renewalInterval is about how many messages a leaf can deliver out of turn. Moving it in the index takes two writes, which would
// otherwise follow nearly every claim while the due times of several leaves are interleaved.
//
// With a renewal after a fixed time instead, a fast worker could deliver one failing message thousands of times before the next
// leaf's turn.
const renewalInterval = 8

// renewalThreshold returns how many messages a claim must take from a leaf to move it behind those that have been due for longer.
func (g *claimGroup) renewalThreshold(turn *segmentTurn, d *dueLeaf) int {
	if d.nextAt == 0 {
		return renewalInterval
	}
	return renewalInterval - g.members[0].Choose("renewal", turn.seg.ID, renewalInterval)
}

// chooseLeafOfChain returns the offset from which to claim in the chain of an unordered key. That is usually the start of the given
// leaf, but a message that always fails there must not starve the later leaves within the key's limit. ahead counts the key's
// unfinished messages that precede the leaf.
func (g *claimGroup) chooseLeafOfChain(ctx context.Context, leaf *record.Cursor, ahead int) (queue.Offset, error) {
	c, seg, window := g.members[0], leaf.Segment, cursors.KeyWindow(g.sub)
	if ahead+cursors.WindowShare(g.sub, leaf) >= window || !c.Reorders("later leaf", seg) {
		return 0, nil
	}
	var due []queue.Offset
	for leaf != nil {
		if at := cursors.DueWithin(g.sub, leaf, window-ahead); at != 0 && at <= g.now {
			due = append(due, leaf.LeafRange().Lo)
		}
		ahead += cursors.WindowShare(g.sub, leaf)
		if ahead >= window {
			break
		}
		var err error
		if leaf, err = g.s.Cursors.QueryLeaf(ctx, record.FirstLeaf(g.sub.ID, seg, leaf.Chain(), leaf.LeafRange().Hi)); err != nil {
			return 0, err
		}
	}
	if len(due) == 0 {
		return 0, nil
	}
	return due[c.Choose("leaf of chain", seg, len(due))], nil
}

// hasDueRedeliveries reports whether a record has messages that were delivered before, and are due again.
func (g *claimGroup) hasDueRedeliveries(cur *record.Cursor) bool {
	at := cursors.RedeliveriesDue(g.sub, cur)
	return at != 0 && at <= g.now
}
