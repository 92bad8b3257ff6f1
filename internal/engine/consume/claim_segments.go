package consume

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/engine/cursors"
	"github.com/spillway-mq/spillway/internal/engine/logview"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file decides which segments a claim may read.
//
// A sealed segment is drained once a subscription has finished all of its messages, and is then never read again. If
// the subscription tracks keys, a segment is open once all of its predecessors are drained.
//
// A flood makes its segment split. If the successors opened only when that segment is drained, every key would wait for
// the flood. With round-robin they therefore open early, as soon as claims have reached the end of their ancestors, but
// only for the keys that have nothing left there.

// maxAncestors limits the cursors that are read to claim from one segment. A segment with more undrained ancestors
// waits.
const maxAncestors = 2 * queue.MaxSplit

// scanInKeyOrder claims from the open segments, for a subscription that tracks keys. If it finds a segment drained, it
// continues with the successors in the same pass.
//
// A stale map does no harm: a segment's predecessors never change, and its head and cursor alone show whether it is
// drained.
func (c *claimPass) scanInKeyOrder(ctx context.Context) {
	scanned := make(map[queue.SegmentID]bool)
	if cursors.RoundRobin(c.sub) && !c.scanOpenAndEarly(ctx, scanned) {
		return
	}
	for {
		var open []*record.Segment
		for _, seg := range c.m.Segments {
			if !scanned[seg.ID] && !c.s.Cursors.IsDrained(c.sub, seg) && c.isOpen(ctx, seg) {
				scanned[seg.ID] = true
				open = append(open, seg)
			}
		}
		if len(open) == 0 || !c.scanSegments(ctx, open) {
			return
		}
	}
}

// scanOpenAndEarly claims from the open segments and from those that may open early, with equal chances. It marks the
// open ones in scanned, and reports whether the response has capacity left.
func (c *claimPass) scanOpenAndEarly(ctx context.Context, scanned map[queue.SegmentID]bool) bool {
	var segs []*record.Segment
	for _, seg := range c.m.Segments {
		if c.s.Cursors.IsDrained(c.sub, seg) {
			continue
		}
		scanned[seg.ID] = c.isOpen(ctx, seg)
		if _, ok := c.s.undrainedAncestors(&c.progress, seg); ok {
			segs = append(segs, seg)
		}
	}
	if !c.scanSegments(ctx, segs) {
		return false
	}
	if len(c.claims) > 0 || !c.advanced {
		return true
	}
	// A segment may have been scanned before this pass reached the end of its ancestor, and so opened it.
	return c.scanSegments(ctx, slices.DeleteFunc(segs, func(seg *record.Segment) bool { return scanned[seg.ID] }))
}

// markDrained records that a segment was found drained. pr remembers it too, because the cache may evict it during the
// pass.
func (s *Service) markDrained(pr *progress, id queue.SegmentID) {
	if pr.drained == nil {
		pr.drained = make(map[queue.SegmentID]bool)
	}
	pr.drained[id] = true
	if s.Cursors.AddDrained(pr.sub.ID, id) {
		pr.unrecorded = append(pr.unrecorded, id)
	}
}

// isOpen reports whether the subscription has drained all predecessors of a segment.
func (c *claimPass) isOpen(ctx context.Context, seg *record.Segment) bool {
	for _, id := range seg.Predecessors {
		if c.drained[id] || c.s.Cursors.KnownDrained(c.sub.ID, id) {
			continue
		}
		if pred := c.m.Segment(id); pred != nil {
			if !c.sub.StartsAfter(pred) {
				return false
			}
		} else if c.m.MayLackPredecessors(seg) || !c.isRemoved(ctx, id) {
			return false
		}
	}
	return true
}

// isRemoved reports whether a segment that the map lacks is also missing from the topic's partition. There is then
// nothing to wait for: if the segment was archived, the subscription has passed it. If it does exist, the map was read
// while segments were being created.
func (c *claimPass) isRemoved(ctx context.Context, id queue.SegmentID) bool {
	key := (&record.Segment{Topic: c.m.ID(), ID: id}).Key()
	_, _, err := meta.Fetch[*record.Segment](ctx, c.s.Meta, key)
	switch {
	case queue.Is(err, queue.KindNotFound):
		c.s.Cursors.AddDrained(c.sub.ID, id)
		return true
	case err != nil:
		c.fail(err)
	default:
		c.staleMap = true
	}
	return false
}

// recordDrained adds the segments that the pass found drained to the subscription's record, so that other processes
// need not read them. If the write fails, those processes find out for themselves, so it is not retried.
//
// While the subscription reads archived segments, its record also determines which of them come next. The record is
// then written whenever the pass found nothing in the current ones, and more reports that there are others to scan.
func (c *claimPass) recordDrained(ctx context.Context) (more bool) {
	found, archived := c.unrecorded, c.m.IsView()
	c.unrecorded = nil
	if archived && len(c.claims) > 0 || !archived && len(found) == 0 {
		return false
	}
	next, err := c.writeDrained(ctx, found)
	switch _, conflict := meta.AsConditionFailed(err); {
	case conflict:
		return archived // another process was faster
	case err != nil && archived:
		c.fail(err) // otherwise the response would wrongly say that there are no messages
	case err == nil && next.ID == c.sub.ID:
		more = archived && next.Behind > c.sub.Behind
		c.sub = next
	}
	return more
}

// writeDrained makes one attempt to add segments to the subscription's record, and returns the new record.
func (c *claimPass) writeDrained(ctx context.Context, found []queue.SegmentID) (*record.Subscription, error) {
	s := c.s
	old, version, err := meta.Fetch[*record.Subscription](ctx, s.Meta, record.SubscriptionKey(c.m.ID(), c.sub.Name))
	if err != nil || old.ID != c.sub.ID {
		return old, err
	}
	drained := make(map[queue.SegmentID]bool)
	for _, id := range append(found, old.Drained...) {
		drained[id] = true
	}
	next, err := c.m.MarkDrained(ctx, old, func(id queue.SegmentID) bool { return drained[id] || s.Cursors.KnownDrained(old.ID, id) })
	if err != nil || len(found) == 0 && next.Behind == old.Behind {
		return next, err
	}
	_, err = s.Meta.Apply(ctx, meta.Put{Record: next, If: meta.At(version), Version: meta.NewVersion(s.IDs)})
	return next, err
}

// atEnd reports whether the pass has found that its subscription will never get another message.
func (c *claimPass) atEnd(ctx context.Context) bool {
	undrained := func(seg *record.Segment) bool { return !c.drained[seg.ID] && !c.s.Cursors.IsDrained(c.sub, seg) }
	if !logview.IsSealed(c.m) || c.m.Partial() || slices.ContainsFunc(c.m.Segments, undrained) {
		return false
	}
	// Consumers stop at the end, so it must not be the end of a topic that a link has just switched away from. The pass
	// refreshes its map by ID, so check that the names still refer to it. After an error, the next poll decides.
	m, err := c.s.Topics.Open(ctx, c.req.topic)
	if err != nil {
		return false
	}
	sub := m.Subscriptions[c.req.subscription]
	return logview.IsSealed(m) && sub != nil && sub.ID == c.sub.ID
}

// ancestors describes what a subscription has not finished in the segments that precede a segment.
type ancestors struct {
	// keys counts, by key, the unfinished messages in the first records of their cursors.
	keys map[logview.KeyHash]int
	// withLeaves are the segments whose cursors also have leaves.
	withLeaves []queue.SegmentID
}

// undrainedAncestors lists the ancestors of a segment that are not known to be drained. ok is false if there are too
// many, or if the map lacks one.
func (s *Service) undrainedAncestors(pr *progress, seg *record.Segment) (_ []*record.Segment, ok bool) {
	all := []*record.Segment{seg}
	for i := 0; i < len(all); i++ {
		for _, id := range all[i].Predecessors {
			switch pred := pr.m.Segment(id); {
			case pr.drained[id], s.Cursors.KnownDrained(pr.sub.ID, id), pred != nil && pr.sub.StartsAfter(pred):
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

// readAncestors fills in cand.ancestors. open is false if an ancestor has messages that no claim has reached yet. First
// records are read here and leaves later, so a message that moves to a leaf in between is not missed.
func (g *claimGroup) readAncestors(ctx context.Context, cand *candidate) (open bool, _ error) {
	segs, ok := g.s.undrainedAncestors(g.progress, cand.seg)
	if len(segs) == 0 {
		return ok, nil
	}
	var unfinishedKeys, awaitingTokens []logview.KeyHash
	collect := func(all *[]logview.KeyHash) func(queue.Offset, []logview.KeyHash) {
		return func(_ queue.Offset, keys []logview.KeyHash) { *all = append(*all, keys...) }
	}
	for _, seg := range segs {
		cur, err := g.s.Cursors.Read(ctx, record.CursorKey(g.sub.ID, seg.ID))
		if err != nil {
			return false, err
		}
		v := g.s.Views.NewView(g.m, seg, g.now)
		if err := v.LoadHead(ctx); err != nil {
			return false, err
		}
		if cur == nil {
			cur = cursors.Initial(g.sub, seg, v.Head)
		}
		if !v.Head.Sealed || cursors.FirstUnreached(cur) < v.Head.Next {
			return false, nil
		}
		sc := cursors.NewScanner(v, g.now, g.Budget)
		if err := sc.EachKey(ctx, cursors.UnfinishedIn(cur), collect(&unfinishedKeys)); err != nil {
			return false, err
		}
		if err := sc.EachKey(ctx, cursors.AwaitingTokens(g.sub, cur), collect(&awaitingTokens)); err != nil {
			return false, err
		}
		if cur.Leaves.End != 0 {
			cand.ancestors.withLeaves = append(cand.ancestors.withLeaves, seg.ID)
		}
	}
	cand.ancestors.keys, _ = countKeys(unfinishedKeys)
	for _, key := range awaitingTokens {
		if key != logview.NoKey {
			cand.ancestors.keys[key] = cursors.KeyWindow(g.sub)
		}
	}
	return true, nil
}

// countInAncestors counts the unfinished messages that a chain's key has in earlier segments. It stops once they are
// enough to block the key.
func (s *Service) countInAncestors(ctx context.Context, sub *record.Subscription, a ancestors, chain record.Chain) (n int, _ error) {
	for key, count := range a.keys {
		if cursors.ChainOf(key, 0) == chain {
			n = count
		}
	}
	for i := 0; i < len(a.withLeaves) && n < cursors.KeyWindow(sub); i++ {
		inLeaves, err := s.Cursors.CountInChain(ctx, sub, a.withLeaves[i], chain)
		if err != nil {
			return 0, err
		}
		n += inLeaves
	}
	return n, nil
}

// openedEarly reports whether a segment still has undrained ancestors. It must not count as drained then, because its
// successors would stop checking those ancestors.
func (g *claimGroup) openedEarly(seg *record.Segment) bool {
	if !cursors.RoundRobin(g.sub) {
		return false
	}
	segs, ok := g.s.undrainedAncestors(g.progress, seg)
	return !ok || len(segs) > 0
}
