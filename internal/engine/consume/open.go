package consume

import (
	"context"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// visitInOrder claims for a subscription with order by key: from a segment only once all its predecessors are drained.
// If that turns out during the call, the successors follow in the same call.
//
// The map may be older than the store. That does no harm: a segment's predecessors never change, and its head and cursor
// alone tell whether it is drained.
func (s *Service) visitInOrder(ctx context.Context, c *call) {
	seen := make(map[queue.SegmentID]bool)
	if takesTurns(c.sub) && !s.visitEarly(ctx, c, seen) {
		return
	}
	for {
		var open []*record.Segment
		for _, seg := range c.m.Segments {
			if !seen[seg.ID] && !s.isDrained(c, seg) && s.isOpen(ctx, c, seg) {
				seen[seg.ID] = true
				open = append(open, seg)
			}
		}
		if len(open) == 0 || !s.visitEach(ctx, c, open) {
			return
		}
	}
}

// isDrained reports whether a segment is known to have nothing more for the subscription, for good.
func (s *Service) isDrained(c *call, seg *record.Segment) bool {
	return c.sub.StartsAfter(seg) || s.known.isDrained(cursorID{c.sub.ID, seg.ID})
}

// isOpen reports whether the subscription has drained all predecessors of a segment.
func (s *Service) isOpen(ctx context.Context, c *call, seg *record.Segment) bool {
	for _, id := range seg.Predecessors {
		if c.drained[id] || s.known.isDrained(cursorID{c.sub.ID, id}) {
			continue
		}
		p := c.m.Segment(id)
		if p != nil && !c.sub.StartsAfter(p) || p == nil && (c.m.MayLackPredecessors(seg) || !s.isGone(ctx, c, id)) {
			return false
		}
	}
	return true
}

// isGone reports whether a segment that the map does not have is gone from the topic's partition, too. Then there is nothing to
// wait for: if it is archived, the subscription has passed it. If it is there, the map was read while segments were being made.
func (s *Service) isGone(ctx context.Context, c *call, id queue.SegmentID) bool {
	key := (&record.Segment{Topic: c.m.ID(), ID: id}).Key()
	_, _, err := meta.Fetch[*record.Segment](ctx, s.Meta, key)
	switch {
	case queue.Is(err, queue.KindNotFound):
		s.known.drain(cursorID{c.sub.ID, id})
		return true
	case err != nil:
		c.fail(err)
	default:
		c.stale = true
	}
	return false
}

// recordDrained adds segments that the call found drained to the subscription's record, so that other processes need
// not read them. If that is refused or fails they find out by themselves.
//
// While the subscription reads archived segments, the record says which ones are next. It is written when the call has found
// nothing in those that it has seen; more means that there are others.
func (s *Service) recordDrained(ctx context.Context, c *call) (more bool) {
	found, archived := c.unrecorded, c.m.IsView()
	c.unrecorded = nil
	if archived && len(c.leases) > 0 || !archived && len(found) == 0 {
		return false
	}
	next, err := s.withDrained(ctx, c, found)
	switch _, refused := meta.AsConditionFailed(err); {
	case refused:
		return archived // another process was faster
	case err != nil && archived:
		c.fail(err) // or the answer would say that there is nothing
	case err == nil && next.ID == c.sub.ID:
		more = archived && next.Behind > c.sub.Behind
		c.sub = next
	}
	return more
}

func (s *Service) withDrained(ctx context.Context, c *call, found []queue.SegmentID) (*record.Subscription, error) {
	old, version, err := meta.Fetch[*record.Subscription](ctx, s.Meta, record.SubscriptionKey(c.m.ID(), c.sub.Name))
	if err != nil || old.ID != c.sub.ID {
		return old, err
	}
	drained := make(map[queue.SegmentID]bool)
	for _, id := range append(found, old.Drained...) {
		drained[id] = true
	}
	next, err := c.m.MarkDrained(ctx, old, func(id queue.SegmentID) bool { return drained[id] || s.known.isDrained(cursorID{old.ID, id}) })
	if err != nil || len(found) == 0 && next.Behind == old.Behind {
		return next, err
	}
	_, err = s.Meta.Apply(ctx, meta.Put{Record: next, If: meta.At(version), Version: meta.NewVersion(s.IDs)})
	return next, err
}
