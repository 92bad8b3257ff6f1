package consume

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/admission"
	"github.com/spillway-mq/spillway/internal/core/claimplan"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file lets a subscription claim from a segment before its predecessors are drained; see cursors.Store.OpensByKey.
//
// A flood makes its segment split. If the successors opened only when that segment is drained, every key would wait for
// the flood. They therefore open early, as soon as claims have reached the end of their ancestors, but
// only for the keys that have nothing left there.

// maxAncestors limits the cursors that are read to claim from one segment. A segment with more undrained ancestors
// waits.
const maxAncestors = 2 * queue.MaxSplit

// maxDrainWait is how long a claim in an ancestor can keep its successors closed.
const maxDrainWait = 500 * time.Millisecond

// openAndEarlySegments returns the segments that are open or may open early, and marks the former in open.
func (c *claimPass) openAndEarlySegments(ctx context.Context, open map[queue.SegmentID]bool) (segs []*record.Segment) {
	for _, seg := range c.m.Segments {
		if c.s.Cursors.IsDrained(c.sub, seg) {
			continue
		}
		open[seg.ID] = c.isOpen(ctx, seg)
		if _, ok := c.undrainedAncestors(seg); ok {
			segs = append(segs, seg)
		}
	}
	return segs
}

// undrainedAncestors lists the ancestors of a segment that are not known to be drained. ok is false if there are too
// many, or if the map lacks one.
func (pr *progress) undrainedAncestors(seg *record.Segment) (_ []*record.Segment, ok bool) {
	all := []*record.Segment{seg}
	for i := 0; i < len(all); i++ {
		for _, id := range all[i].Predecessors {
			switch pred := pr.m.Segment(id); {
			case pr.drained[id], pr.s.Cursors.KnownDrained(pr.sub.ID, id), pred != nil && pr.sub.StartsAfter(pred):
			case slices.Contains(all, pred):
			case pred == nil, len(all) > maxAncestors:
				return nil, false
			default:
				all = append(all, pred)
			}
		}
	}
	return all[1:], true
}

// readAncestors fills in turn.ancestors. open is false if an ancestor has messages that no claim has reached yet. First
// records are read here and leaves later, so a message that moves to a leaf in between is not missed.
func (g *claimGroup) readAncestors(ctx context.Context, turn *segmentTurn) (open bool, _ error) {
	segs, ok := g.undrainedAncestors(turn.seg)
	if len(segs) == 0 {
		return ok, nil
	}
	if h := turn.view.Head; g.s.TuneForDynamoDB && h != nil && !h.Sealed && (h.Next == 0 || isFinished(turn.first, h.Next)) {
		return false, nil // there is nothing to claim
	}
	var unfinishedKeys, awaitingTokens []logview.KeyHash
	collectAwaiting := func(_ queue.Offset, keys []logview.KeyHash) { awaitingTokens = append(awaitingTokens, keys...) }
	for _, seg := range segs {
		ancestor, err := g.readAncestor(ctx, seg)
		if err != nil {
			return false, err
		}
		cur, v := ancestor.first, ancestor.view
		if !v.Head.Sealed || cursors.FirstUnreached(cur) < v.Head.Next || g.awaitsDrain(cur) {
			g.unreached = seg.ID
			return false, nil
		}
		sc := cursors.NewScanner(v, g.now, g.Budget)
		sc.Deadline = turn.deadline
		err = sc.EachKeyWhile(ctx, cursors.UnfinishedIn(cur), func(_ queue.Offset, keys []logview.KeyHash) bool {
			unfinishedKeys = append(unfinishedKeys, keys...)
			return !sc.TimedOut
		})
		if err != nil {
			return false, err
		}
		if sc.TimedOut {
			g.leaveUnfinished() // the keys that have been read are cached
			return false, nil
		}
		if err := sc.EachKey(ctx, cursors.AwaitingTokens(g.sub, cur), collectAwaiting); err != nil {
			return false, err
		}
		if err := ancestor.Read(ctx, g.s.Cursors, g.sub, v, cur); err != nil {
			return false, err
		}
		if cur.Leaves.Distributed() && len(g.members) == 1 { // a view is not for concurrent use
			g.ancestor = ancestor
		}
		unfinishedKeys = slices.AppendSeq(unfinishedKeys, maps.Values(ancestor.Keys))
		if cur.Leaves.End != 0 {
			turn.ancestors.WithLeaves = append(turn.ancestors.WithLeaves, seg.ID)
		}
	}
	turn.ancestors.Keys, _ = admission.CountKeys(unfinishedKeys)
	for _, key := range awaitingTokens {
		if key != logview.NoKey {
			turn.ancestors.Keys[key] = cursors.KeyWindow(g.sub)
		}
	}
	return true, nil
}

// isFinished reports whether a cursor, which may not exist, has nothing left before end.
func isFinished(first *record.Cursor, end queue.Offset) bool {
	return first != nil && first.Committed >= end && first.Leaves.End == 0
}

// ancestorState is what a pass has read of an ancestor.
type ancestorState struct {
	first *record.Cursor
	view  *logview.View
	claimplan.SharedCache
}

// readAncestor reads the head and the first record of an ancestor, unless the pass has just done so for another successor. Those of a contended
// cursor would otherwise use up its read units. Its unfinished messages only become fewer, so an older state blocks too much at worst.
func (g *claimGroup) readAncestor(ctx context.Context, seg *record.Segment) (*ancestorState, error) {
	if known := g.members[0].ancestor; known != nil && known.view.ID == seg.ID && len(g.members) == 1 {
		return known, nil
	}
	cur, err := g.s.Cursors.Read(ctx, record.CursorKey(g.sub.ID, seg.ID))
	if err != nil {
		return nil, err
	}
	v := g.s.Views.NewView(g.m, seg, g.now)
	if err := v.LoadHead(ctx); err != nil {
		return nil, err
	}
	if cur == nil {
		cur = cursors.Initial(g.sub, seg, v.Head)
	}
	return &ancestorState{first: cur, view: v}, nil
}

// forgetAncestor precedes a turn at a segment, which may finish messages that the successors wait for.
func (g *claimGroup) forgetAncestor(seg *record.Segment) {
	for _, c := range g.members {
		if c.ancestor != nil && c.ancestor.view.ID == seg.ID {
			c.ancestor = nil
		}
	}
}

// followsUnreached reports whether the pass has already found that an ancestor keeps the segment closed. On DynamoDB, asking again for each
// of its successors would use up the read units of that ancestor's cursor.
func (c *claimPass) followsUnreached(seg *record.Segment) bool {
	if !c.s.TuneForDynamoDB || c.unreached == "" || c.advanced {
		return false
	}
	ancestors, _ := c.undrainedAncestors(seg)
	return slices.ContainsFunc(ancestors, func(a *record.Segment) bool { return a.ID == c.unreached })
}

// awaitsDrain reports whether a subscription without round-robin waits for an ancestor that still has active keys. It will probably be
// drained in a moment, whereas skipping those keys would fragment the successor's cursor.
func (g *claimGroup) awaitsDrain(ancestor *record.Cursor) bool {
	if cursors.RoundRobin(g.sub) {
		return false
	}
	for _, claim := range ancestor.Claims {
		if cursors.IsRecent(&claim, g.now, maxDrainWait) {
			return true
		}
	}
	return false
}

// countInAncestors counts the unfinished messages that a chain's key has in earlier segments. It stops once they are
// enough to block the key.
func (g *claimGroup) countInAncestors(ctx context.Context, turn *segmentTurn, chain record.Chain) (int, error) {
	a, store, sub := &turn.ancestors, g.s.Cursors, g.sub
	n := a.Keys[logview.KeyHash(chain.Number())]
	for i := 0; i < len(a.WithLeaves) && n < cursors.KeyWindow(sub); i++ {
		inLeaves, err := store.CountInChain(ctx, sub, a.WithLeaves[i], chain)
		if err != nil {
			return 0, err
		}
		n += inLeaves
	}
	return n, nil
}

// openedEarly reports whether a segment still has undrained ancestors. It must not count as drained then, because its
// successors would stop checking those ancestors.
func (pr *progress) openedEarly(seg *record.Segment) bool {
	if !pr.s.Cursors.OpensByKey(pr.sub) {
		return false
	}
	segs, ok := pr.undrainedAncestors(seg)
	return !ok || len(segs) > 0
}
