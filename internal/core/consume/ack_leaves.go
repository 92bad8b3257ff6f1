package consume

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/longpoll"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// settleInLeaves applies f to the leaves that hold the set's messages below leaves.End. If f has been applied to the
// first record already, before and settledInFirst are its results; otherwise both are nil. found, unless nil, is a leaf
// that has just held all of the messages.
//
// The first record marks messages as done when it moves them to a leaf. So what it says about a message below leaves.End
// counts only if it still holds the message in a claim, or if no leaf has the message.
func (rs *receiptSet) settleInLeaves(
	ctx context.Context, f settleFunc, leaves record.Leaves, before *record.Cursor, settledInFirst []record.OffsetRange, found *record.Cursor,
) (*record.Cursor, []record.OffsetRange, error) {
	ctx, flush := longpoll.DeferSignals(ctx) // a key's next messages become claimable only with the LeafDue that follows its ack
	defer flush()
	firstApplied := before != nil
	barrier, needsBarrier := rs.s.Meta.Barrier(), false
	belowEnd, heldInFirst := []record.OffsetRange{{Lo: 0, Hi: leaves.End}}, cursors.HeldBy(before, rs.claim)
	settledInFirst = rangeset.Union(settledInFirst)
	settled := append(rangeset.Subtract(settledInFirst, belowEnd), rangeset.Intersect(settledInFirst, heldInFirst)...)
	pending := rangeset.Subtract(rangeset.Intersect(rs.ranges, belowEnd), heldInFirst)
	var unindexed []record.Chain
	for conflicts := 0; len(pending) > 0; found = nil {
		if conflicts == cursors.MaxAttempts { // the claim may still hold the pending messages, so it must not be reported as lost
			return before, settled, rs.errContended()
		}
		leaf, covered := found, pending
		var err error
		if found == nil {
			if leaf, covered, err = rs.s.Cursors.FindLeaf(ctx, rs.cursor(), pending[0], leaves); err != nil {
				return before, settled, err
			}
		}
		if leaf == nil { // the messages are done, and the first record's result applies to them
			if rs.sub.TracksKeys() {
				chain, err := rs.s.Cursors.ChainAt(ctx, rs.cursor(), pending[0].Lo)
				if err != nil {
					return before, settled, err
				}
				unindexed = append(unindexed, chain)
			}
			needsBarrier = firstApplied // if the write below still follows, it waits for the standby itself
			if !firstApplied {
				firstApplied = true
				if before, settledInFirst, err = f(ctx, rs); err != nil {
					return before, settled, err
				}
				settledInFirst = rangeset.Union(settledInFirst)
			}
			settled = append(settled, rangeset.Intersect(settledInFirst, covered)...)
			pending = rangeset.Subtract(pending, covered)
			continue
		}
		part := *rs
		part.leaf, part.indexed, part.ranges = leaf, false, rangeset.Intersect(pending, covered)
		leafBefore, settledInLeaf, err := f(ctx, &part)
		rs.released, rs.readOnly = part.released, part.readOnly
		if err != nil {
			return before, settled, err
		}
		if !part.indexed && leaf.Chain() != "" {
			unindexed = append(unindexed, leaf.Chain())
		}
		if cursors.MayHaveSplit(leaf, leafBefore) {
			// The result is valid for the messages that the leaf has kept, and f may have changed those. The others have
			// to be looked up again.
			covered = rangeset.Intersect(covered, cursors.KeptAfterSplit(rs.sub, leafBefore))
			if len(rangeset.Intersect(pending, covered)) == 0 {
				conflicts++
				continue
			}
		}
		conflicts = 0 // the limit is for one leaf, and a claim can have many
		if leafBefore.Claims[rs.claim].Attempt != 0 {
			before = leafBefore
		}
		settled = append(settled, rangeset.Intersect(rangeset.Union(settledInLeaf), covered)...)
		pending = rangeset.Subtract(pending, covered)
	}
	if err := rs.repairChains(ctx, unindexed); err != nil {
		return before, settled, err
	}
	if needsBarrier {
		return before, settled, barrier.Wait(ctx)
	}
	return before, settled, nil
}

// findDistributed returns the leaf that holds all of the set's messages, if a distribution makes that likely and a short search finds it.
// Trying the first record instead would cost a write.
func (rs *receiptSet) findDistributed(ctx context.Context, leaves record.Leaves) *record.Cursor {
	var leaf *record.Cursor // the ordinary path reports errors
	search := cursors.LeafSearch{Map: rs.m, Subscription: rs.sub, Segment: rs.seg}
	switch shares := cursors.MayHaveSharedLeaves(rs.sub, leaves); {
	case shares && rs.s.Clock.Millis().Sub(leaves.Distribution.At) <= cursors.DistributionTime:
		leaf, _, _ = rs.s.Cursors.FindLeaf(ctx, search, rs.ranges[0], leaves)
	case shares, rs.s.TuneForDynamoDB && rs.sub.TracksKeys() && rs.sub.Policy().Dispatched && rs.ranges[0].Lo < leaves.End:
		leaf, _ = rs.s.Cursors.ChainLeafAt(ctx, search, rs.ranges[0].Lo)
	case rs.recentlyDistributed(leaves):
		leaf, _ = rs.s.Cursors.GuessLeaf(ctx, search, rs.ranges[0].Lo)
	}
	if len(rangeset.Subtract(rs.ranges, cursors.HeldBy(leaf, rs.claim))) > 0 {
		return nil
	}
	return leaf
}

func (rs *receiptSet) recentlyDistributed(leaves record.Leaves) bool {
	return leaves.Sharded() && rs.s.Clock.Millis().Sub(leaves.Distribution.At) <= cursors.DistributionTime
}

// cachedLeaves returns what this process knows about the leaves of the set's cursor.
func (rs *receiptSet) cachedLeaves() record.Leaves {
	return rs.s.cache.noteLeaves(cursorID{rs.sub.ID, rs.seg.ID}, record.Leaves{})
}

// cursor names the set's cursor and claim for a search of its leaves.
func (rs *receiptSet) cursor() cursors.LeafSearch {
	return cursors.LeafSearch{Map: rs.m, Subscription: rs.sub, Segment: rs.seg, Claim: rs.claim}
}

// repairChains maintains the chains of messages that this request has not changed, because they were settled already. The attempt
// that settled them may have failed or stopped before it made their keys due.
func (rs *receiptSet) repairChains(ctx context.Context, chains []record.Chain) error {
	if len(chains) == 0 || rs.readOnly {
		return nil
	}
	slices.Sort(chains)
	err := rs.s.Cursors.RepairChains(ctx, rs.sub, rs.seg.ID, slices.Compact(chains))
	rs.s.Hub.Signal(rs.m.ID()) // only updates of cursor records signal by themselves
	return err
}
