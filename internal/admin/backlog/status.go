package backlog

import (
	"context"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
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
	m, sub, err := s.Views.OpenSubscription(ctx, topic, subscription)
	if err != nil {
		return Status{}, err
	}
	return s.StatusOf(ctx, m, sub, StatusReads)
}

// StatusOf is like Status for a topic that has already been read. reads replaces StatusReads.
func (s *Service) StatusOf(ctx context.Context, m *catalog.Map, sub *record.Subscription, reads int64) (Status, error) {
	e, err := s.count(ctx, m, sub, reads)
	if err != nil {
		return Status{}, err
	}
	for _, seg := range e.segments {
		if seg.err != nil {
			return Status{}, seg.err
		}
	}
	return e.Status, nil
}

// count counts a subscription's messages. It leaves out the segments whose cursor or head is corrupt.
func (s *Service) count(ctx context.Context, m *catalog.Map, sub *record.Subscription, reads int64) (*Examination, error) {
	m, sub, err := m.ViewFor(ctx, sub)
	if err != nil {
		return nil, err
	}
	now := s.Clock.Millis()
	limits := &statusLimits{reads: readLimit{limit: reads}, leaves: readLimit{limit: reads * leavesPerRead}}
	e := &Examination{Now: now, sub: sub, opensByKey: s.Cursors.OpensByKey(sub), segments: make([]*segmentCount, len(m.Segments))}
	parallel.For(len(e.segments), func(i int) {
		c := &segmentCount{seg: m.Segments[i], view: s.Views.NewView(m, m.Segments[i], now).ForSubscription(sub)}
		e.segments[i], c.err = c, s.countSegment(ctx, sub, c, limits)
	})

	total := &e.Status
	if total.Ready, err = m.MessagesBeyondView(ctx); err != nil {
		return nil, err
	}
	total.UpperBound = total.Ready > 0
	mayHaveDropped, allSealed := false, true
	for _, c := range e.segments {
		if queue.Is(c.err, queue.KindCorrupt) {
			c.ranges, mayHaveDropped, allSealed = nil, true, false
			continue
		}
		if c.err != nil {
			return nil, c.err
		}
		total.add(c, now)
		mayHaveDropped = mayHaveDropped || c.status.truncated || c.view.MayHaveAged()
		allSealed = allSealed && c.status.sealed
	}
	total.End = logview.IsSealed(m) && allSealed && total.Ready+total.InFlight+total.Delayed == 0
	total.Unfiltered = total.Ready > 0 && sub.Trigger != nil && sub.Trigger.SNS.FilterPolicy != ""
	total.TopicPaused = m.Topic.Paused
	if mayHaveDropped {
		retained, err := s.Catalog.Retained(ctx, m)
		if err != nil {
			return nil, err
		}
		e.retained = retained
		total.Dropped = retained.Unread[sub.Name]
		for reason, dropped := range retained.Dropped {
			e.Progress.noteDrop(dropped.Last, reason, m.Topic.Config.Retention.Age)
		}
	}
	return e, nil
}

// ReadyIsUpperBound reports whether Ready may include messages that will not be delivered.
func (st *Status) ReadyIsUpperBound() bool { return st.UpperBound || st.Unfiltered }

// add adds the counts of one segment.
func (st *Status) add(c *segmentCount, now queue.Millis) {
	st.Segments = append(st.Segments, c.status)
	st.Ready += c.status.Ready
	st.InFlight += c.status.InFlight
	st.Delayed += c.status.Delayed
	st.Stopping += c.counter.stopping
	for i := range c.ranges {
		if r := &c.ranges[i]; r.state == stateHidden && r.entry.until <= now { // due, so only its delivery limit hides it
			st.DueDeadLetters += r.existing
		}
	}
	st.Unreadable += c.status.unreadable
	st.UpperBound = st.UpperBound || c.status.upperBound
	if oldest := c.counter.oldest; oldest != 0 {
		st.OldestAge, st.HasOldest = max(st.OldestAge, now.Sub(oldest)), true
	}
}

// statusLimits are the limits that all segments of one status share.
type statusLimits struct {
	reads, leaves readLimit
}

// segmentCount is what a status has read of one segment.
type segmentCount struct {
	seg  *record.Segment
	view *logview.View
	err  error

	status SegmentStatus
	// ranges are the unfinished messages in offset order, and counter has counted them.
	ranges    []unfinishedRange
	counter   backlogCounter
	lastClaim queue.Millis
	// firstStored is the view's start before it skipped the messages that have reached the retention age.
	firstStored queue.Offset
	// overtaken is the result of countOvertaken.
	overtaken uint64
}

// countSegment counts a subscription's messages in the segment of c.
func (s *Service) countSegment(ctx context.Context, sub *record.Subscription, c *segmentCount, limits *statusLimits) error {
	seg, v := c.seg, c.view
	cur, err := s.Cursors.Read(ctx, record.CursorKey(sub.ID, seg.ID))
	if err != nil {
		return err
	}
	// The head is read after the cursor, so that it is never behind the cursor.
	if err := v.LoadHead(ctx); err != nil {
		return err
	}
	c.firstStored = v.Start
	if err := v.SkipAged(ctx); err != nil {
		return err
	}
	c.overtaken = countOvertaken(sub, c, cur)
	behindStart := cur == nil || cur.Next < v.Start
	if cur == nil {
		cur = cursors.Initial(sub, seg, v.Head)
	}
	st := SegmentStatus{
		Segment: seg.ID, Committed: cur.Committed, Next: cur.Next, End: v.Head.Next, truncated: v.Head.Start > 0, sealed: v.Head.Sealed,
	}
	if behindStart {
		st.OvertakenTo = v.Start
	}
	ranges := appendUnfinished([]unfinishedRange{{OffsetRange: record.OffsetRange{Lo: cur.Next, Hi: v.Head.Next}}}, sub, cur, v.Now)
	for leaf, err := range s.Cursors.AllLeaves(ctx, cur) {
		if err != nil {
			return err
		}
		if !limits.leaves.take() {
			unread := record.OffsetRange{Lo: leaf.LeafRange().Lo, Hi: cur.Leaves.End}
			if sub.TracksKeys() { // its leaves come in key order, so the unread ones may cover any offset
				unread.Lo = sub.StartOffset(seg, v.Head)
			}
			ranges, st.Committed, st.upperBound = appendAsClaimable(ranges, unread), min(st.Committed, unread.Lo), true
			break
		}
		ranges = appendUnfinished(ranges, sub, leaf, v.Now)
		if leaf.Due(sub) != 0 {
			st.Committed = min(st.Committed, leaf.Committed)
		}
	}
	// The cursor catches up with a truncation or purge only at the next claim.
	start := min(c.firstStored, v.Head.Next)
	st.Committed, st.Next = max(st.Committed, start), max(st.Next, start)
	counter := backlogCounter{view: v, reads: &limits.reads, filter: sub.Filter.Headers, expiry: newExpiryCount(sub, v.Now)}
	if err := s.readCancelled(ctx, sub, &counter, ranges); err != nil {
		return err
	}
	err = counter.count(ctx, ranges)
	st.Ready, st.InFlight, st.Delayed = counter.byState[stateClaimable], counter.byState[stateInFlight], counter.byState[stateHidden]
	st.unreadable, st.upperBound = counter.unreadable, st.upperBound || counter.upperBound
	c.status, c.ranges, c.counter, c.lastClaim = st, ranges, counter, cur.LastClaim
	return err
}
