package consume

import (
	"context"

	"github.com/spillway-mq/spillway/pkg/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/pkg/topics"
)

// Status counts the messages of a subscription, segment by segment, in the order of the topic's map.
// Segments are read one after another while messages move, so the sums are of about one time. The
// cost is two reads per segment, one more where the oldest message lies in a page, and one if retention has dropped any.
//
// Errors: NotFound with CodeTopicNotFound or CodeSubscriptionNotFound; the store's.
func (s *Service) Status(ctx context.Context, topic, subscription string) (Status, error) {
	m, sub, err := s.subscription(ctx, topic, subscription)
	if err != nil {
		return Status{}, err
	}
	if m, sub, err = m.For(ctx, sub); err != nil {
		return Status{}, err
	}
	now := s.Clock.Millis()
	type part struct {
		st     SegmentStatus
		oldest queue.Millis
		err    error
	}
	parts := make([]part, len(m.Segments))
	each(len(parts), func(i int) {
		parts[i].st, parts[i].oldest, parts[i].err = s.segmentStatus(ctx, m, sub, m.Segments[i], now)
	})
	var out Status
	truncated := false
	if out.Ready, err = m.Rest(ctx); err != nil {
		return Status{}, err
	}
	for i := range parts {
		p := &parts[i]
		if p.err != nil {
			return Status{}, p.err
		}
		out.Segments = append(out.Segments, p.st)
		out.Ready += p.st.Ready
		out.InFlight += p.st.InFlight
		out.Delayed += p.st.Delayed
		out.Unreadable += p.st.unreadable
		truncated = truncated || p.st.truncated
		if p.oldest != 0 {
			out.OldestAge, out.HasOldest = max(out.OldestAge, now.Sub(p.oldest)), true
		}
	}
	out.End = out.atEnd(m)
	if truncated {
		kept, err := s.Topics.Retained(ctx, m)
		if err != nil {
			return Status{}, err
		}
		out.Dropped = kept.Unread[sub.Name]
	}
	return out, nil
}

func (s *Service) segmentStatus(ctx context.Context, m *topics.Map, sub *meta.Subscription, seg *meta.Segment, now queue.Millis) (SegmentStatus, queue.Millis, error) {
	cur, err := s.cursor(ctx, meta.CursorKey(sub.ID, seg.ID))
	if err != nil {
		return SegmentStatus{}, 0, err
	}
	v := s.view(m, seg, now)
	// The head is read after the cursor, so that it is never behind it.
	if err := v.load(ctx); err != nil {
		return SegmentStatus{}, 0, err
	}
	if err := v.skipOld(ctx); err != nil {
		return SegmentStatus{}, 0, err
	}
	if cur == nil {
		cur = newCursor(sub, seg, v.head)
	}
	st := SegmentStatus{Segment: seg.ID, Committed: cur.Committed, Next: cur.Next, End: v.head.Next, truncated: v.head.Start > 0}
	st.closed = v.head.Sealed
	st.Ready = uint64(v.ahead(max(cur.Next, v.start))) // #nosec G115 -- a count
	st.count(sub, from(v.start, cur), now)
	first := true
	for leaf, err := range s.leavesOf(ctx, cur) {
		if err != nil {
			return SegmentStatus{}, 0, err
		}
		if st.count(sub, from(v.start, leaf), now); first && leaf.Due(sub) != 0 {
			first, st.Committed = false, leaf.Committed
		}
	}
	// The cursor follows a truncation with the next claim.
	st.Committed, st.Next = max(st.Committed, v.head.Start), max(st.Next, v.head.Start)
	if st.Committed >= v.head.Next {
		return st, 0, nil
	}
	loc, ok, err := s.refAt(ctx, v, st.Committed)
	if err != nil || !ok {
		return st, 0, err
	}
	return st, loc.Ref.VisibleAt(), nil
}

// from is a record of the cursor without the messages below start, which are gone, for counts.
func from(start queue.Offset, cur *meta.Cursor) *meta.Cursor {
	if cur.Committed >= start {
		return cur
	}
	left, gone := *cur, meta.OffsetRange{Hi: start}
	left.Claims, left.Retries = make(map[queue.ClaimID]meta.Claim, len(cur.Claims)), nil
	for id, claim := range cur.Claims {
		left.Claims[id], _ = claim.Without(gone)
	}
	for _, r := range cur.Retries {
		if r.Lo = max(r.Lo, start); r.Lo < r.Hi {
			left.Retries = append(left.Retries, r)
		}
	}
	return &left
}

// count adds what a record of the cursor has.
func (st *SegmentStatus) count(sub *meta.Subscription, cur *meta.Cursor, now queue.Millis) {
	live, delayed := inFlight(cur, now), sum(backedOff(sub, cur, now))
	ready := cur.InFlight() - live - delayed
	for i := range cur.Retries {
		r := &cur.Retries[i]
		if r.NotBefore > now {
			delayed += r.Len()
		} else {
			ready += r.Len()
		}
		if r.Reason == reasonUnreadable {
			st.unreadable += uint64(r.Len()) // #nosec G115 -- a count
		}
	}
	st.InFlight += uint64(live)   // #nosec G115 -- counts
	st.Ready += uint64(ready)     // #nosec G115 -- counts
	st.Delayed += uint64(delayed) // #nosec G115 -- counts
}
