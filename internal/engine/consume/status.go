package consume

import (
	"context"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// StatusReads bounds the pages and indexes that Status looks at to find messages that have expired, were dropped or do not match.
	StatusReads = 256
	// leavesPerRead is how many leaves of cursors a status may read for each of these. A query gives up to a thousand.
	leavesPerRead = 100
)

// Status counts the messages of a subscription, segment by segment, in the order of the topic's map.
// Segments are read one after another while messages move, so the sums are of about one time. The
// cost is two reads per segment, one more where the oldest message lies in a page, a search where some are too old, one if
// retention may have dropped any, and what StatusReads allows.
//
// Errors: NotFound with CodeTopicNotFound or CodeSubscriptionNotFound; the store's.
func (s *Service) Status(ctx context.Context, topic, subscription string) (Status, error) {
	m, sub, err := s.subscription(ctx, topic, subscription)
	if err != nil {
		return Status{}, err
	}
	return s.StatusOf(ctx, m, sub, StatusReads)
}

// counting is one call of StatusOf.
type counting struct {
	sub           *record.Subscription
	reads, leaves allowance
}

// StatusOf is Status for a topic that has been read, with reads in place of StatusReads.
func (s *Service) StatusOf(ctx context.Context, m *topics.Map, sub *record.Subscription, reads int64) (Status, error) {
	m, sub, err := m.ViewFor(ctx, sub)
	if err != nil {
		return Status{}, err
	}
	now := s.Clock.Millis()
	c := &counting{sub: sub, reads: allowance{most: reads}, leaves: allowance{most: reads * leavesPerRead}}
	type part struct {
		st     SegmentStatus
		oldest queue.Millis
		err    error
	}
	parts := make([]part, len(m.Segments))
	each(len(parts), func(i int) {
		parts[i].st, parts[i].oldest, parts[i].err = s.segmentStatus(ctx, c, m.Segments[i], s.view(m, m.Segments[i], now).as(sub.Name))
	})
	var out Status
	truncated := false
	if out.Ready, err = m.MessagesBeyondView(ctx); err != nil {
		return Status{}, err
	}
	out.UpperBound = out.Ready > 0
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
		out.UpperBound = out.UpperBound || p.st.unseen
		truncated = truncated || p.st.truncated
		if p.oldest != 0 {
			out.OldestAge, out.HasOldest = max(out.OldestAge, now.Sub(p.oldest)), true
		}
	}
	out.End, out.TopicPaused = out.atEnd(m), m.Topic.Paused
	if truncated || mayHaveAged(m.Topic, now) {
		kept, err := s.Topics.Retained(ctx, m)
		if err != nil {
			return Status{}, err
		}
		out.Dropped = kept.Unread[sub.Name]
	}
	return out, nil
}

func (s *Service) segmentStatus(ctx context.Context, c *counting, seg *record.Segment, v *view) (SegmentStatus, queue.Millis, error) {
	sub := c.sub
	cur, err := s.cursor(ctx, record.CursorKey(sub.ID, seg.ID))
	if err != nil {
		return SegmentStatus{}, 0, err
	}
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
	list := appendUnfinished([]unfinished{{OffsetRange: record.OffsetRange{Lo: cur.Next, Hi: v.head.Next}}}, sub, cur, v.now)
	for leaf, err := range s.leavesOf(ctx, cur) {
		if err != nil {
			return SegmentStatus{}, 0, err
		}
		if st.unseen = !c.leaves.take(); st.unseen {
			rest := record.OffsetRange{Lo: leaf.LeafRange().Lo, Hi: cur.Leaves.End}
			if sub.TracksKeys() { // its leaves come key by key
				rest.Lo = sub.StartOffset(seg, v.head)
			}
			list, st.Committed = appendRest(list, rest), min(st.Committed, rest.Lo)
			break
		}
		if list = appendUnfinished(list, sub, leaf, v.now); leaf.Due(sub) != 0 {
			st.Committed = min(st.Committed, leaf.Committed)
		}
	}
	// The cursor follows a truncation with the next claim.
	st.Committed, st.Next = max(st.Committed, v.head.Start), max(st.Next, v.head.Start)
	n := census{view: v, reads: &c.reads, filter: sub.Filter.Headers}
	err = n.count(ctx, list)
	st.Ready, st.InFlight, st.Delayed = n.of[claimable], n.of[claimed], n.of[hidden]
	st.unreadable, st.unseen = n.unreadable, st.unseen || n.unseen
	return st, n.oldest, err
}

// appendRest adds the messages of r that list says nothing of, as if all could be claimed.
func appendRest(list []unfinished, r record.OffsetRange) []unfinished {
	known := make([]record.OffsetRange, len(list))
	for i := range list {
		known[i] = list[i].OffsetRange
	}
	for _, rest := range without([]record.OffsetRange{r}, union(known)) {
		list = append(list, unfinished{OffsetRange: rest})
	}
	return list
}
