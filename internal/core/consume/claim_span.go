package consume

import (
	"cmp"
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

// This file lets a trigger probe any part of its backlog: ProbeCandidates says where the messages are, and a claim with
// Selector.Within takes some of them.

// maxProbeReach limits the messages of a segment that probes may skip in a subscription that is fair or tracks keys.
// Skipped messages lose their place in the fair order, and each skipped key costs a chain of leaves.
const maxProbeReach = 2000

// ProbeCandidate is a run of claimable messages without a counted delivery.
type ProbeCandidate struct {
	Span
	// Weight is the number of messages that the candidate stands for. If the subscription tracks keys, a candidate is the
	// first unfinished message of a key, and also stands for those that wait for it.
	Weight int
	// Failed is set if an uncounted delivery has failed.
	Failed bool
}

// ProbeCandidates returns the messages that a trigger may probe, by segment and in offset order. It reads each
// undrained segment's head and all records of its cursor, and writes nothing. The result is only a hint.
func (s *TriggerService) ProbeCandidates(ctx context.Context, m *catalog.Map, sub *record.Subscription) (all []ProbeCandidate, _ error) {
	m, sub, err := m.ViewFor(ctx, sub)
	if err != nil {
		return nil, err
	}
	segs := s.Cursors.UndrainedSegments(m, sub)
	undrained := func(id queue.SegmentID) bool {
		return slices.ContainsFunc(segs, func(seg *record.Segment) bool { return seg.ID == id })
	}
	for _, seg := range segs {
		if sub.TracksKeys() && !cursors.RoundRobin(sub) && slices.ContainsFunc(seg.Predecessors, undrained) {
			continue // not open yet
		}
		found, err := s.probeCandidatesIn(ctx, m, sub, seg)
		if err != nil && !logview.IsUnreadable(err) {
			return nil, err
		}
		slices.SortFunc(found, func(a, b ProbeCandidate) int { return cmp.Compare(a.Lo, b.Lo) })
		all = append(all, found...)
	}
	return all, nil
}

func (s *TriggerService) probeCandidatesIn(ctx context.Context, m *catalog.Map, sub *record.Subscription, seg *record.Segment) ([]ProbeCandidate, error) {
	turn := &segmentTurn{seg: seg}
	if err := turn.read(ctx, &s.Service, m, sub, s.Clock.Millis()); err != nil {
		return nil, err
	}
	v := turn.view
	if err := v.LoadHead(ctx); err != nil {
		return nil, err
	}
	first := cmp.Or(turn.first, cursors.Initial(sub, seg, v.Head))
	var leaves []*record.Cursor
	for leaf, err := range s.Cursors.AllLeaves(ctx, first) {
		if err != nil {
			return nil, err
		}
		leaves = append(leaves, leaf)
	}
	if sub.TracksKeys() {
		return keyCandidates(ctx, sub, v, first, leaves)
	}
	var found []ProbeCandidate
	waiting := 0
	add := func(r record.OffsetRange, failed bool) {
		r.Lo = max(r.Lo, v.Start)
		if r.Lo < r.Hi {
			found, waiting = append(found, ProbeCandidate{Span{Segment: seg.ID, OffsetRange: r}, r.Len(), failed}), waiting+r.Len()
		}
	}
	for _, cur := range append(leaves, first) {
		for _, r := range cur.Retries {
			if r.Attempts == 0 && r.NotBefore <= v.Now {
				add(r.OffsetRange, cursors.LastFailure(r.Reason) != "")
			}
		}
	}
	if sub.Fair {
		add(newMessages(v, first, maxProbeReach-waiting), false)
	} else {
		add(record.OffsetRange{Lo: first.Next, Hi: v.Head.Next}, false)
	}
	return found, nil
}

// newMessages returns the first messages that no claim has reached, at most limit. The view must have its head.
func newMessages(v *logview.View, first *record.Cursor, limit int) record.OffsetRange {
	lo := max(first.Next, v.Start)
	return record.OffsetRange{Lo: lo, Hi: max(lo, min(v.Head.Next, lo+queue.Offset(max(limit, 0))))}
}

// keyCandidates returns the first unfinished message of each key, if it is claimable and has no counted delivery.
func keyCandidates(
	ctx context.Context, sub *record.Subscription, v *logview.View, first *record.Cursor, leaves []*record.Cursor,
) ([]ProbeCandidate, error) {
	byChain, blocked := make(map[record.Chain]ProbeCandidate), make(map[record.Chain]bool)
	// add must see each chain's messages in offset order.
	add := func(cur *record.Cursor, chain record.Chain, off queue.Offset, messages int) {
		c, known := byChain[chain]
		if !known {
			retry, waits := retryAt(cur, off)
			if blocked[chain] || off < cur.Next && (!waits || retry.Attempts > 0 || retry.NotBefore > v.Now) {
				blocked[chain] = true
				return
			}
			c = ProbeCandidate{Span: Span{Segment: v.ID, OffsetRange: record.OffsetRange{Lo: off, Hi: off + 1}}, Failed: cursors.LastFailure(retry.Reason) != ""}
		}
		c.Weight += messages
		byChain[chain] = c
	}
	sc := cursors.NewScanner(v, v.Now, cursors.Budget{})
	addKeys := func(cur *record.Cursor, ranges ...record.OffsetRange) error {
		return sc.EachKey(ctx, ranges, func(from queue.Offset, keys []logview.KeyHash) {
			for i, key := range keys {
				off := from + queue.Offset(i)
				add(cur, cursors.ChainOf(key, off), off, 1)
			}
		})
	}
	for _, leaf := range leaves {
		switch unfinished := cursors.UnfinishedIn(leaf); {
		case cursors.IsShared(sub, leaf):
			if err := addKeys(leaf, unfinished...); err != nil {
				return slices.Collect(maps.Values(byChain)), err
			}
		case len(unfinished) > 0:
			add(leaf, leaf.Chain(), unfinished[0].Lo, rangeset.Len(unfinished))
		}
	}
	err := addKeys(first, cursors.UnfinishedIn(first)...)
	if err == nil {
		err = addKeys(first, newMessages(v, first, maxProbeReach-len(byChain)))
	}
	return slices.Collect(maps.Values(byChain)), err
}

// retryAt returns the retry of cur that has the message at off.
func retryAt(cur *record.Cursor, off queue.Offset) (record.Retry, bool) {
	i, _ := slices.BinarySearchFunc(cur.Retries, off+1, func(r record.Retry, end queue.Offset) int { return cmp.Compare(r.Hi, end) })
	if i == len(cur.Retries) || cur.Retries[i].Lo > off {
		return record.Retry{}, false
	}
	return cur.Retries[i], true
}

// claimSpanFromLeaves claims from the leaves that may have messages of a span. It leaves the index alone: a leaf that is
// due already has a LeafDue record that is.
func (g *claimGroup) claimSpanFromLeaves(ctx context.Context, turn *segmentTurn, span record.OffsetRange) error {
	span.Hi = min(span.Hi, turn.first.Leaves.End)
	if span.Lo >= span.Hi {
		return nil
	}
	if cursors.MayHaveSharedLeaves(g.sub, turn.first.Leaves) {
		if err := g.claimSpanFromShared(ctx, turn, span); err != nil || g.Satisfied() {
			return err
		}
	}
	if g.sub.TracksKeys() {
		return g.claimSpanFromChains(ctx, turn, span)
	}
	q := record.LeafOf(g.sub.ID, turn.seg.ID, "", span.Lo)
	for range cursors.MaxDueLeaves {
		leaf, err := g.s.Cursors.QueryLeafIn(ctx, turn.first.Leaves, q)
		if err != nil {
			return err
		}
		if leaf == nil && !q.Reverse || leaf != nil && leaf.LeafRange().Lo >= span.Hi {
			return nil
		}
		if leaf != nil && leaf.LeafRange().Hi > span.Lo {
			span.Lo = leaf.LeafRange().Hi
			if _, err := g.claimFromLeaf(ctx, turn, leaf, 0); err != nil || g.Satisfied() || span.Lo >= span.Hi {
				return err
			}
		}
		q = record.FirstLeaf(g.sub.ID, turn.seg.ID, "", span.Lo)
	}
	return nil
}

// claimSpanFromShared claims from the shared leaves of a subscription, which may remain from before it had a
// trigger. They can overlap, so any that starts before the end of the span may have some of its messages.
func (g *claimGroup) claimSpanFromShared(ctx context.Context, turn *segmentTurn, span record.OffsetRange) error {
	q := record.OffsetLeaves(g.sub.ID, turn.seg.ID, span.Hi-1)
	for leaf, err := range meta.Records[*record.Cursor](ctx, turn.first.Leaves.In(g.s.Meta), q) {
		if err != nil {
			return err
		}
		if leaf.Chain() != "" || len(rangeset.Intersect(cursors.UnfinishedIn(leaf), []record.OffsetRange{span})) == 0 {
			continue
		}
		if _, err := g.claimFromLeaf(ctx, turn, leaf, 0); err != nil || g.Satisfied() {
			return err
		}
	}
	return nil
}

// claimSpanFromChains claims from the first leaf of each key that occurs in a span.
func (g *claimGroup) claimSpanFromChains(ctx context.Context, turn *segmentTurn, span record.OffsetRange) error {
	var chains []record.Chain
	err := cursors.NewScanner(turn.view, g.now, g.Budget).EachKey(ctx, []record.OffsetRange{span}, func(first queue.Offset, keys []logview.KeyHash) {
		for i := 0; i < len(keys) && len(chains) < cursors.MaxDueLeaves; i++ {
			if chain := cursors.ChainOf(keys[i], first+queue.Offset(i)); !slices.Contains(chains, chain) {
				chains = append(chains, chain)
			}
		}
	})
	if err != nil {
		return err
	}
	for _, chain := range chains {
		leaf, err := g.s.Cursors.QueryLeaf(ctx, record.FirstLeaf(g.sub.ID, turn.seg.ID, chain, 0))
		if err != nil {
			return err
		}
		ahead, err := g.countInAncestors(ctx, turn, chain)
		if err == nil && ahead < cursors.KeyWindow(g.sub) {
			_, err = g.claimFromLeaf(ctx, turn, leaf, ahead)
		}
		if err != nil || g.Satisfied() {
			return err
		}
	}
	return nil
}
