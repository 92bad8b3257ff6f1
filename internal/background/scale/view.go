package scale

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// View lists a topic's open and sealed segments.
type View struct {
	Topic  string
	Epoch  queue.Epoch
	Policy catalog.Policy
	// Measured is when the leader last measured the topic, or 0 if the topic is not watched.
	Measured queue.Millis
	// Segments are ordered by creation time and ID, or by epoch and ID if they include archived ones.
	Segments []SegmentView
	// Next is the cursor of the next page, or "" on the last page.
	Next string
}

// SegmentView is one segment of a View.
type SegmentView struct {
	*record.Segment
	// First is the first readable offset. Next is the offset of the next message or, for a sealed segment, its end.
	First, Next queue.Offset
	Bytes       uint64
	Commits     uint64
	// Measured is true if Last, Rates and Hot hold the leader's measurements. Only open segments of watched topics have
	// them.
	Measured bool
	Last     record.Rate
	Rates    [queue.RateWindowCount]record.Rate
	// Score is the highest of the rates relative to the target of one segment.
	Score float64
	Hot   bool
	// Life is how long the segment was open, or has been so far. Mean is the average rate over that time.
	Life time.Duration
	Mean record.Rate
}

// Page selects the segments of a View. The zero Page selects all.
type Page struct {
	// Cursor is the Next of the previous View, or "" for the first page.
	Cursor string
	// Limit bounds the number of segments: 1 to queue.MaxPageSize, or 0 for no limit.
	Limit int
	// State selects only open or only sealed segments; the zero value selects both.
	State SegmentState
	// BusiestFirst selects the open segments in the order of their current load. There is only one page.
	BusiestFirst bool
}

// SegmentState says whether a segment accepts messages.
type SegmentState string

// The states of a segment.
const (
	SegmentOpen   SegmentState = "open"
	SegmentSealed SegmentState = "sealed"
)

// StateOf returns a segment's state.
func StateOf(seg *record.Segment) SegmentState {
	if seg.Sealed != 0 {
		return SegmentSealed
	}
	return SegmentOpen
}

// SegmentsPage returns one page of a topic's segments. It queries the topic's partition and its load samples, and makes
// one store call per hundred segments returned.
//
// Errors: as for catalog.Service.Reload; Invalid for limit and state.
func (s *Service) SegmentsPage(ctx context.Context, topic string, p Page) (View, error) {
	if p.Limit < 0 || p.Limit > queue.MaxPageSize {
		return View{}, queue.Invalid("limit", queue.MaxPageSize, "must be 1 to %d", queue.MaxPageSize)
	}
	if p.State != "" && p.State != SegmentOpen && p.State != SegmentSealed {
		return View{}, queue.Invalid("state", nil, "must be open or sealed")
	}
	m, err := s.Catalog.Reload(ctx, topic)
	if err != nil {
		return View{}, err
	}
	v := View{Topic: m.Name, Epoch: m.Topic.Epoch, Policy: s.Catalog.Policy(m)}
	limit := p.Limit
	if p.BusiestFirst {
		p = Page{State: SegmentOpen, BusiestFirst: true}
	}
	var selected []*record.Segment
	if selected, v.Next, err = p.selectFrom(ctx, m); err != nil {
		return View{}, err
	}
	heads, err := s.Catalog.Heads(ctx, m, selected)
	if err != nil {
		return View{}, err
	}
	_, last, err := s.samples(ctx, m.ID())
	if err != nil {
		return View{}, err
	}
	now := s.Clock.Millis()
	v.Segments = make([]SegmentView, len(selected))
	for i, seg := range selected {
		h := heads[i]
		view := SegmentView{Segment: seg, First: h.Start, Next: h.Next, Bytes: h.Bytes, Commits: h.Load.Commits}
		view.setMean(now)
		if stored := last[seg.ID]; stored.sample != nil && seg.Sealed == 0 {
			v.Measured = max(v.Measured, stored.at)
			view.Measured, view.Last, view.Rates, view.Hot = true, stored.sample.Last, stored.sample.Rates, stored.sample.Hot
			view.Score = peakScore(v.Policy, stored.sample)
		}
		v.Segments[i] = view
	}
	if p.BusiestFirst {
		v.keepBusiest(cmp.Or(limit, len(selected)))
	}
	return v, nil
}

// keepBusiest sorts the segments by their load, and keeps the first n. A segment that the leader does not measure counts with its mean.
func (v *View) keepBusiest(n int) {
	load := func(seg *SegmentView) float64 {
		if seg.Measured {
			return v.Policy.Score(seg.Last)
		}
		return v.Policy.Score(seg.Mean)
	}
	slices.SortFunc(v.Segments, func(a, b SegmentView) int {
		return cmp.Or(cmp.Compare(load(&b), load(&a)), cmp.Compare(a.Range.Lo, b.Range.Lo))
	})
	v.Segments = v.Segments[:min(n, len(v.Segments))]
}

// Hot returns how many of a topic's segments the leader last found overloaded by a single slot. It costs one query.
func (s *Service) Hot(ctx context.Context, topic queue.TopicID) (n int, err error) {
	_, last, err := s.samples(ctx, topic)
	for _, stored := range last {
		if stored.sample.Hot {
			n++
		}
	}
	return n, err
}

// setMean computes the average rate over the segment's life. A life of less than a second counts as one second.
func (v *SegmentView) setMean(now queue.Millis) {
	end := v.Sealed
	if end == 0 {
		end = now
	}
	v.Life = max(end.Sub(v.Created), 0)
	all := record.SegmentLoad{Messages: uint64(v.Next), Bytes: v.Bytes, Commits: v.Commits}
	v.Mean = rateSince(&all, &record.SegmentLoad{}, max(v.Life, time.Second))
}

// epochCursorPrefix marks a cursor into a topic with archived segments, which are ordered by epoch instead of by
// creation time.
const epochCursorPrefix = "e"

// selectFrom returns the segments of the page and the cursor of the next page.
func (p Page) selectFrom(ctx context.Context, m *catalog.Map) (selected []*record.Segment, next string, err error) {
	all, place := m.Segments, byCreation
	if !m.HasAllSegments() && p.State != SegmentOpen {
		place = func(seg *record.Segment) string { return epochCursorPrefix + catalog.SortKey(seg) }
		after, ok := strings.CutPrefix(p.Cursor, epochCursorPrefix)
		if !ok {
			p.Cursor, after = "", "" // the cursor predates the first archiving, so the listing restarts
		}
		limit := 0
		if p.Limit > 0 {
			limit = p.Limit + 1
		}
		if all, err = m.List(ctx, after, limit, p.State == SegmentSealed); err != nil {
			return nil, "", err
		}
	}
	for _, seg := range all {
		if p.State != "" && StateOf(seg) != p.State || p.Cursor != "" && place(seg) <= p.Cursor {
			continue
		}
		if p.Limit > 0 && len(selected) == p.Limit {
			return selected, place(selected[len(selected)-1]), nil
		}
		selected = append(selected, seg)
	}
	return selected, "", nil
}

func byCreation(seg *record.Segment) string { return fmt.Sprintf("%015d/%s", seg.Created, seg.ID) }
