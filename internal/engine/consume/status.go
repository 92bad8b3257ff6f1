package consume

import (
	"context"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// StatusReads limits the pages and indexes that Status reads to find messages that have expired, were dropped or do
	// not match the filter.
	StatusReads = 256
	// leavesPerRead is how many cursor leaves a status may read for each of those reads. One query returns up to a
	// thousand.
	leavesPerRead = 100
)

// Status counts a subscription's messages, segment by segment, in the order of the topic's map. The segments are read
// while messages move, so the sums are not an exact snapshot.
//
// Each segment costs two reads, one more if its oldest message is in a page, and a search if some messages are older
// than the retention age. The topic costs one read if retention may have dropped messages, and up to StatusReads more.
//
// Errors: NotFound with CodeTopicNotFound or CodeSubscriptionNotFound; the store's.
func (s *Service) Status(ctx context.Context, topic, subscription string) (Status, error) {
	m, sub, err := s.openSubscription(ctx, topic, subscription)
	if err != nil {
		return Status{}, err
	}
	return s.StatusOf(ctx, m, sub, StatusReads)
}

// StatusOf is like Status for a topic that has already been read. reads replaces StatusReads.
func (s *Service) StatusOf(ctx context.Context, m *topics.Map, sub *record.Subscription, reads int64) (Status, error) {
	m, sub, err := m.ViewFor(ctx, sub)
	if err != nil {
		return Status{}, err
	}
	now := s.Clock.Millis()
	limits := &statusLimits{reads: readLimit{limit: reads}, leaves: readLimit{limit: reads * leavesPerRead}}
	type result struct {
		status SegmentStatus
		oldest queue.Millis
		err    error
	}
	results := make([]result, len(m.Segments))
	parallel(len(results), func(i int) {
		r, seg := &results[i], m.Segments[i]
		r.status, r.oldest, r.err = s.segmentStatus(ctx, sub, seg, s.newView(m, seg, now).forReader(sub.Name), limits)
	})

	var total Status
	if total.Ready, err = m.MessagesBeyondView(ctx); err != nil {
		return Status{}, err
	}
	total.UpperBound = total.Ready > 0
	truncated, allSealed := false, true
	for i := range results {
		r := &results[i]
		if r.err != nil {
			return Status{}, r.err
		}
		total.Segments = append(total.Segments, r.status)
		total.Ready += r.status.Ready
		total.InFlight += r.status.InFlight
		total.Delayed += r.status.Delayed
		total.Unreadable += r.status.unreadable
		total.UpperBound = total.UpperBound || r.status.upperBound
		truncated, allSealed = truncated || r.status.truncated, allSealed && r.status.sealed
		if r.oldest != 0 {
			total.OldestAge, total.HasOldest = max(total.OldestAge, now.Sub(r.oldest)), true
		}
	}
	total.End = isSealed(m) && allSealed && total.Ready+total.InFlight+total.Delayed == 0
	total.TopicPaused = m.Topic.Paused
	if truncated || mayHaveAged(m.Topic, now) {
		retained, err := s.Topics.Retained(ctx, m)
		if err != nil {
			return Status{}, err
		}
		total.Dropped = retained.Unread[sub.Name]
	}
	return total, nil
}

// statusLimits are the limits that all segments of one status share.
type statusLimits struct {
	reads, leaves readLimit
}

// segmentStatus counts a subscription's messages in one segment. It also returns when the oldest of them became
// visible, or 0.
func (s *Service) segmentStatus(
	ctx context.Context, sub *record.Subscription, seg *record.Segment, v *segmentView, limits *statusLimits,
) (SegmentStatus, queue.Millis, error) {
	cur, err := s.readCursor(ctx, record.CursorKey(sub.ID, seg.ID))
	if err != nil {
		return SegmentStatus{}, 0, err
	}
	// The head is read after the cursor, so that it is never behind the cursor.
	if err := v.loadHead(ctx); err != nil {
		return SegmentStatus{}, 0, err
	}
	if err := v.skipAged(ctx); err != nil {
		return SegmentStatus{}, 0, err
	}
	if cur == nil {
		cur = newCursor(sub, seg, v.head)
	}
	st := SegmentStatus{
		Segment: seg.ID, Committed: cur.Committed, Next: cur.Next, End: v.head.Next, truncated: v.head.Start > 0, sealed: v.head.Sealed,
	}
	ranges := appendUnfinished([]unfinishedRange{{OffsetRange: record.OffsetRange{Lo: cur.Next, Hi: v.head.Next}}}, sub, cur, v.now)
	for leaf, err := range s.allLeaves(ctx, cur) {
		if err != nil {
			return SegmentStatus{}, 0, err
		}
		if !limits.leaves.take() {
			unread := record.OffsetRange{Lo: leaf.LeafRange().Lo, Hi: cur.Leaves.End}
			if sub.TracksKeys() { // its leaves come in key order, so the unread ones may cover any offset
				unread.Lo = sub.StartOffset(seg, v.head)
			}
			ranges, st.Committed, st.upperBound = appendAsClaimable(ranges, unread), min(st.Committed, unread.Lo), true
			break
		}
		if ranges = appendUnfinished(ranges, sub, leaf, v.now); leaf.Due(sub) != 0 {
			st.Committed = min(st.Committed, leaf.Committed)
		}
	}
	// The cursor catches up with a truncation only at the next claim.
	st.Committed, st.Next = max(st.Committed, v.head.Start), max(st.Next, v.head.Start)
	counter := backlogCounter{view: v, reads: &limits.reads, filter: sub.Filter.Headers}
	err = counter.count(ctx, ranges)
	st.Ready, st.InFlight, st.Delayed = counter.byState[stateClaimable], counter.byState[stateInFlight], counter.byState[stateHidden]
	st.unreadable, st.upperBound = counter.unreadable, st.upperBound || counter.upperBound
	return st, counter.oldest, err
}

// Purge makes a subscription skip all of its unfinished messages, and ends its claims. It returns how many messages
// Status counted just before. Errors are as for Status.
func (s *Service) Purge(ctx context.Context, topic, subscription string) (uint64, error) {
	m, err := s.Topics.Reload(ctx, topic)
	if err != nil {
		return 0, err
	}
	st, err := s.Status(ctx, m.Name, subscription)
	if err != nil {
		return 0, err
	}
	return st.Ready + st.InFlight + st.Delayed, s.Topics.SkipAll(ctx, m, subscription)
}
