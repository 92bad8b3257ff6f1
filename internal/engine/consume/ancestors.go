package consume

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A flood splits its segment. If the successors opened only when that is drained, every key would wait for the flood. So where keys
// take turns they open once claims have come to its end, for the keys that have nothing left there.

// maxAncestors bounds the cursors that are read to claim from one segment; with more it waits for some to be drained.
const maxAncestors = 2 * queue.MaxSplit

// ancestors is what a subscription has not finished in the segments before one.
type ancestors struct {
	// keys counts the messages in first records; chained are the segments whose cursors have leaves, too.
	keys    map[keyHash]int
	chained []queue.SegmentID
}

// undrainedBefore lists the ancestors of a segment that are not known to be drained; not ok if they are too many, or the map lacks one.
func (s *Service) undrainedBefore(c *call, seg *record.Segment) (_ []*record.Segment, ok bool) {
	all := []*record.Segment{seg}
	for i := 0; i < len(all); i++ {
		for _, id := range all[i].Predecessors {
			switch p := c.m.Segment(id); {
			case c.drained[id], s.known.isDrained(cursorID{c.sub.ID, id}), p != nil && c.sub.StartsAfter(p), slices.Contains(all, p):
			case p == nil, len(all) > maxAncestors:
				return nil, false
			default:
				all = append(all, p)
			}
		}
	}
	return all[1:], true
}

// visitEarly claims from the open segments and those that may open early, with equal chances. It enters the open ones in seen, and
// reports whether the answer has room for more.
func (s *Service) visitEarly(ctx context.Context, c *call, seen map[queue.SegmentID]bool) bool {
	var segs []*record.Segment
	for _, seg := range c.m.Segments {
		if s.isDrained(c, seg) {
			continue
		}
		seen[seg.ID] = s.isOpen(ctx, c, seg)
		if _, ok := s.undrainedBefore(c, seg); ok {
			segs = append(segs, seg)
		}
	}
	if !s.visitEach(ctx, c, segs) {
		return false
	}
	// Some may have come before the claim that opened them.
	return len(c.leases) > 0 || !c.moved || s.visitEach(ctx, c, slices.DeleteFunc(segs, func(seg *record.Segment) bool { return seen[seg.ID] }))
}

// readAncestors fills in a candidate's ancestors; open is false if one has messages that no claim has come to. First records are
// read before leaves, so what moves meanwhile is not missed.
func (s *Service) readAncestors(ctx context.Context, c *call, one *candidate) (open bool, _ error) {
	before, ok := s.undrainedBefore(c, one.seg)
	if len(before) == 0 {
		return ok, nil
	}
	var keys []keyHash
	for _, seg := range before {
		cur, err := s.cursor(ctx, record.CursorKey(c.sub.ID, seg.ID))
		if err != nil {
			return false, err
		}
		v := s.view(c.m, seg, c.now)
		if err := v.load(ctx); err != nil {
			return false, err
		}
		if cur == nil {
			cur = newCursor(c.sub, seg, v.head)
		}
		if !v.head.Sealed || cur.Next < v.head.Next {
			return false, nil
		}
		err = newScan(v, c.now, c.limits).eachKey(ctx, undone(cur), func(_ queue.Offset, some []keyHash) { keys = append(keys, some...) })
		if err != nil {
			return false, err
		}
		if cur.Leaves.End != 0 {
			one.ancestors.chained = append(one.ancestors.chained, seg.ID)
		}
	}
	one.ancestors.keys, _ = tally(keys)
	return true, nil
}

// inAncestors counts the unfinished messages that the key of a chain has in earlier segments, until they make others wait.
func (s *Service) inAncestors(ctx context.Context, sub *record.Subscription, a ancestors, chain record.Chain) (n int, _ error) {
	for key, count := range a.keys {
		if chainOf(key, 0) == chain {
			n = count
		}
	}
	for i := 0; i < len(a.chained) && n < window(sub); i++ {
		more, err := s.inChain(ctx, sub, a.chained[i], chain)
		if err != nil {
			return 0, err
		}
		n += more
	}
	return n, nil
}

// early reports whether a segment was opened before its ancestors were drained. It must not count as drained then: its
// successors would not look behind it.
func (c *call) early(seg *record.Segment) bool {
	if !takesTurns(c.sub) {
		return false
	}
	before, ok := c.s.undrainedBefore(c, seg)
	return !ok || len(before) > 0
}
