package rest

import (
	"math"
	"net/http"
	"strconv"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/audit"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func (s *server) listSegments(c *requestContext) error {
	p := scale.Page{State: scale.SegmentState(c.query.text("state")), Limit: c.limit, Cursor: c.cursor}
	if c.query.has("state") && p.State != scale.SegmentOpen && p.State != scale.SegmentSealed {
		return queue.Invalid("state", nil, "must be open or sealed")
	}
	p.BusiestFirst = c.query.has("sort")
	switch {
	case p.BusiestFirst && c.query.text("sort") != "load":
		return queue.Invalid("sort", nil, "must be load")
	case p.BusiestFirst && (p.State == scale.SegmentSealed || p.Cursor != ""):
		return queue.Invalid("sort", nil, "lists the open segments on one page, so it cannot be combined with state=sealed or cursor")
	}
	v, err := s.sys.Scale.SegmentsPage(c.Context(), c.topic, p)
	if err != nil {
		return err
	}
	out := wire.SegmentList{Segments: make([]wire.Segment, len(v.Segments)), NextCursor: encodeCursor(v.Next)}
	for i := range v.Segments {
		out.Segments[i] = segmentOf(&v, &v.Segments[i])
	}
	return s.writeJSON(c.w, http.StatusOK, out)
}

func segmentOf(v *scale.View, seg *scale.SegmentView) wire.Segment {
	out := wire.Segment{
		ID: seg.ID, Range: seg.Range, State: string(scale.StateOf(seg.Segment)), Epoch: seg.Epoch,
		FirstOffset: seg.First, NextOffset: seg.Next, Bytes: seg.Bytes, Commits: seg.Commits,
		CreatedAt: wire.Time(seg.Created), SealedAt: wire.Time(seg.Sealed),
		Predecessors: orEmpty(seg.Predecessors), Successors: orEmpty(seg.Successors),
		Mean: rateOf(v.Policy, seg.Mean, seg.Life),
	}
	if seg.Measured {
		load := &wire.SegmentLoad{
			MeasuredAt: wire.Time(v.Measured), Score: finite(seg.Score), Hot: seg.Hot, Last: rateOf(v.Policy, seg.Last, 0),
		}
		for i, window := range queue.RateWindows() {
			load.Rates = append(load.Rates, rateOf(v.Policy, seg.Rates[i], window))
		}
		out.Load = load
	}
	return out
}

func rateOf(p catalog.Policy, r record.Rate, window time.Duration) wire.Rate {
	messages, bytes, commits := finite(float64(r.Messages)), finite(float64(r.Bytes)), finite(float64(r.Commits))
	return wire.Rate{
		Window: window.Seconds(), Score: finite(p.Score(r)),
		MessagesPerSecond: messages, BytesPerSecond: bytes, CommitsPerSecond: commits,
	}
}

// finite rounds to three decimals, and replaces what JSON cannot represent by 0.
func finite(f float64) float64 {
	const digits = 1000
	if math.IsNaN(f) || math.IsInf(f, 0) {
		return 0
	}
	return math.Round(f*digits) / digits
}

func (s *server) splitSegment(c *requestContext, in *wire.SplitRequest) error {
	if in.Into != nil { // validated here, because the service treats 0 as absent
		if err := queue.Whole("into", *in.Into, 2, queue.MaxSplit); err != nil {
			return err
		}
	}
	req := scale.SplitRequest{Topic: c.topic, Segment: c.segment, Into: deref(in.Into), DryRun: in.DryRun}
	for i, at := range in.At {
		if err := queue.Whole("at["+strconv.Itoa(i)+"]", at, 0, queue.Slots-1); err != nil {
			return err
		}
		req.At = append(req.At, queue.Slot(at))
	}
	change, err := s.sys.Scale.Split(c.Context(), req)
	if err != nil {
		return err
	}
	return s.writeSegmentChange(c, change)
}

func (s *server) mergeSegments(c *requestContext, in *wire.MergeRequest) error {
	if n := len(in.Segments); n < 2 || n > queue.MaxSplit {
		return queue.Invalid("segments", queue.Bound(n, 2, queue.MaxSplit), "must have 2 to %d entries, not %d", queue.MaxSplit, n)
	}
	for i, id := range in.Segments {
		if !queue.ValidID(string(id)) {
			return queue.Invalid("segments["+strconv.Itoa(i)+"]", nil, "is not a segment id")
		}
	}
	change, err := s.sys.Scale.Merge(c.Context(), scale.MergeRequest{Topic: c.topic, Segments: in.Segments, DryRun: in.DryRun})
	if err != nil {
		return err
	}
	return s.writeSegmentChange(c, change)
}

func (s *server) writeSegmentChange(c *requestContext, change scale.Change) error {
	AddAuditDetails(c.w, "segments", audit.Text(change.Segments), "made", audit.Text(change.Successors))
	return s.writeJSON(c.w, http.StatusOK, wire.SegmentChange{
		Topic: c.topicName(change.Topic), Action: string(change.Action), DryRun: change.DryRun,
		Segments: orEmpty(change.Segments), Made: orEmpty(change.Successors), Ranges: orEmpty(change.Ranges),
	})
}

func (s *server) listEvents(c *requestContext) error {
	topic := c.query.text("topic")
	if c.query.has("topic") {
		if err := queue.ValidateTopicName("topic", topic); err != nil {
			return err
		}
	}
	page, next, err := s.sys.Scale.Events(c.Context(), topic, c.cursor, c.limit)
	if err != nil {
		return err
	}
	out := wire.EventList{Events: make([]wire.Event, len(page)), NextCursor: encodeCursor(next)}
	for i, e := range page {
		out.Events[i] = eventOf(e)
	}
	return s.writeJSON(c.w, http.StatusOK, out)
}

func eventOf(e *record.Event) wire.Event {
	return wire.Event{
		ID: e.ID, At: wire.Time(e.At), Topic: e.Name, TopicID: e.Topic, Action: string(e.Action), Reason: e.Reason,
		LeaderEpoch: e.LeaderEpoch, Segments: orEmpty(e.Segments), Made: orEmpty(e.Successors), Ranges: orEmpty(e.Ranges),
	}
}
