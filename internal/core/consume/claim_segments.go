package consume

import (
	"context"
	"iter"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file decides which segments a claim may read.
//
// A sealed segment is drained once a subscription has finished all of its messages, and is then never read again. If
// the subscription tracks keys, a segment is open once all of its predecessors are drained.

// refreshStaleMap reads the topic's map again if the pass has found that it is out of date, and reports whether it has.
func (c *claimPass) refreshStaleMap(ctx context.Context) bool {
	if !c.staleMap || c.superseded {
		return false
	}
	refreshed, err := c.s.Catalog.Refresh(ctx, c.m)
	if err == nil {
		c.m = refreshed
	}
	return err == nil
}

// upcomingTurns yields a turn for each segment that may have messages. While they are empty, it reads more and more of them at
// once, so that a topic with many segments is quick to poll.
func (c *claimPass) upcomingTurns(ctx context.Context, segs []*record.Segment) iter.Seq[*segmentTurn] {
	span := c.req.selector.Span()
	return func(yield func(*segmentTurn) bool) {
		first, width := c.startSegment(segs), 1
		var deferred []*record.Segment // scanned after all of segs
		for i := 0; i < len(segs)+len(deferred); {
			var wave []*segmentTurn
			for ; i < len(segs)+len(deferred) && len(wave) < width; i++ {
				switch seg := segs[(first+i)%len(segs)]; {
				case i >= len(segs):
					wave = append(wave, &segmentTurn{seg: deferred[i-len(segs)]})
				case c.s.Cursors.IsDrained(c.sub, seg) || span != nil && span.Segment != seg.ID || c.followsUnreached(seg):
				case c.wasRecentlyEmpty(seg):
					deferred = append(deferred, seg)
				default:
					wave = append(wave, &segmentTurn{seg: seg, expiredHint: c.renewEmptyHint(seg)})
				}
			}
			if len(wave) > 1 { // a single one is read when its turn at the cursor has come, so that the read is current
				parallel.For(len(wave), func(j int) { wave[j].readErr = c.load(ctx, wave[j]) })
			}
			claimsBefore := len(c.claims)
			for j, turn := range wave {
				claims := len(c.claims)
				if !yield(turn) {
					c.restoreEmptyHints(wave[j:])
					return
				}
				c.updateEmptyHint(turn, len(c.claims) > claims)
			}
			// After a segment with messages, read the next one alone, because it may not be needed. Passes that have waited
			// for a paced cursor continue together, and share their reads instead.
			width = min(2*width, parallel.Limit)
			if len(c.claims) > claimsBefore || c.waited {
				width = 1
			}
		}
	}
}

// emptyHintTime is how long a segment that was empty is scanned last, and so how long its new messages can wait for others.
const emptyHintTime = 500 * time.Millisecond

// defersEmptySegments reports whether the pass scans recently empty segments last. A trigger's dispatcher makes all claims of its
// subscription. On AWS, reading the empty segments for each of them would use up its CPU.
func (c *claimPass) defersEmptySegments() bool {
	return c.s.TuneForDynamoDB && c.sub.Policy().Dispatched
}

// wasRecentlyEmpty reports whether the pass should scan the segment last.
func (c *claimPass) wasRecentlyEmpty(seg *record.Segment) bool {
	if !c.defersEmptySegments() {
		return false
	}
	at, _ := c.s.cache.emptyAt.Get(cursorID{c.sub.ID, seg.ID})
	return c.s.Clock.Millis().Sub(at).Abs() < emptyHintTime
}

// renewEmptyHint renews the expired hint of a segment that the pass is about to read, and returns the old one, or 0 if there
// is none. Otherwise all concurrent passes would read the segment too, until the first had found it empty again.
func (c *claimPass) renewEmptyHint(seg *record.Segment) (expired queue.Millis) {
	if !c.defersEmptySegments() {
		return 0
	}
	id := cursorID{c.sub.ID, seg.ID}
	expired, ok := c.s.cache.emptyAt.Get(id)
	if ok {
		c.s.cache.emptyAt.Add(id, c.s.Clock.Millis())
	}
	return expired
}

// restoreEmptyHints undoes renewEmptyHint for segments that the pass has not scanned after all.
func (c *claimPass) restoreEmptyHints(unscanned []*segmentTurn) {
	for _, turn := range unscanned {
		if turn.expiredHint != 0 {
			c.s.cache.emptyAt.Add(cursorID{c.sub.ID, turn.seg.ID}, turn.expiredHint)
		}
	}
}

// updateEmptyHint records the result of a segment's scan.
func (c *claimPass) updateEmptyHint(turn *segmentTurn, claimed bool) {
	switch id := (cursorID{c.sub.ID, turn.seg.ID}); {
	case !claimed && c.defersEmptySegments():
		c.s.cache.emptyAt.Add(id, c.s.Clock.Millis())
	case turn.expiredHint != 0:
		c.s.cache.emptyAt.Remove(id)
	}
}

// startSegment returns the index of the segment at which a scan starts. That is usually one that this server prefers, one with a distributed backlog, or
// the segment of the request's acks, where one update does both. A scan still starts at random now and then, so that no
// segment has to wait for another to become empty.
func (c *claimPass) startSegment(segs []*record.Segment) int {
	randomOneIn := 8
	// A flood keeps its segment full. With ordering, a split for throttling can leave more busy segments than consumers.
	if c.sub.Fair || c.s.Cursors.WaitsForActiveKeys(c.sub) && len(segs) > randomOneIn {
		randomOneIn = 2
	}
	var preferred []int
	if c.s.router != nil {
		preferred = c.s.preferredSegments(segs)
	} else if c.s.TuneForDynamoDB && c.acks == nil && len(segs) > 1 {
		preferred = c.distributedSegments(segs)
	}
	if (c.acks != nil || len(preferred) > 0) && c.Choose("acked segment", "", randomOneIn) > 0 {
		acked := slices.IndexFunc(segs, func(seg *record.Segment) bool { return c.acks != nil && seg.ID == c.acks.receipts[0].Segment })
		switch {
		case len(preferred) > 0 && !slices.Contains(preferred, acked):
			return preferred[c.s.random(len(preferred))]
		case acked >= 0:
			return acked
		}
	}
	return c.Choose("segment", "", len(segs))
}

// segmentsInKeyOrder yields the sets of segments to scan, for a subscription that tracks keys. Each set depends on the scan of
// the one before: if that has found a segment drained, its successors follow in the same pass.
//
// A stale map does no harm: a segment's predecessors never change, and its head and cursor alone show whether it is
// drained.
func (c *claimPass) segmentsInKeyOrder(ctx context.Context) iter.Seq[[]*record.Segment] {
	return func(yield func([]*record.Segment) bool) {
		scanned := make(map[queue.SegmentID]bool)
		if c.s.Cursors.OpensByKey(c.sub) {
			segs := c.openAndEarlySegments(ctx, scanned)
			if !yield(segs) {
				return
			}
			// A segment may have been scanned before this pass reached the end of its ancestor, and so opened it.
			if len(c.claims) == 0 && c.advanced && !yield(slices.DeleteFunc(segs, func(seg *record.Segment) bool { return scanned[seg.ID] })) {
				return
			}
		}
		for {
			var open []*record.Segment
			for _, seg := range c.m.Segments {
				if !scanned[seg.ID] && !c.s.Cursors.IsDrained(c.sub, seg) && c.isOpen(ctx, seg) {
					scanned[seg.ID] = true
					open = append(open, seg)
				}
			}
			if len(open) == 0 || !yield(open) {
				return
			}
		}
	}
}

// markDrained records that a segment was found drained. pr remembers it too, because the cache may evict it during the
// pass.
func (pr *progress) markDrained(id queue.SegmentID) {
	if pr.drained == nil {
		pr.drained = make(map[queue.SegmentID]bool)
	}
	pr.drained[id] = true
	if pr.s.Cursors.AddDrained(pr.sub.ID, id) {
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
	if c.sub.Seek != nil || !logview.IsSealed(c.m) || c.m.Partial() || slices.ContainsFunc(c.m.Segments, undrained) {
		return false
	}
	// Consumers stop at the end, so it must not be the end of a topic that a link has just switched away from. The pass
	// refreshes its map by ID, so check that the names still refer to it. After an error, the next poll decides.
	m, err := c.s.Catalog.Open(ctx, c.req.topic)
	if err != nil {
		return false
	}
	sub := m.Subscriptions[c.req.subscription]
	return logview.IsSealed(m) && sub != nil && sub.ID == c.sub.ID
}
