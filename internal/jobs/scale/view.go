package scale

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// View is a topic's segments, open and sealed.
type View struct {
	Topic  string
	Epoch  queue.Epoch
	Policy topics.Policy
	// Measured is when the leader last measured the topic; 0 if it does not watch it.
	Measured queue.Millis
	// Segments are by creation and id.
	Segments []SegmentView
	// Next is the cursor of the page after this one; "" if it is the last.
	Next string
}

// SegmentView is one segment of a View.
type SegmentView struct {
	*record.Segment
	// First is the first offset that can be read, Next the one that the next message gets: of a sealed
	// segment its end.
	First, Next queue.Offset
	Bytes       uint64
	Commits     uint64
	// Measured says that Last, Rates and Hot are the leader's, of an open segment that it watches.
	Measured bool
	Last     record.Rate
	Rates    [queue.RateWindowCount]record.Rate
	// Score is the greatest of the rates, 1 being what one segment should carry.
	Score float64
	Hot   bool
	// Life is how long the segment was open, or has been so far; Mean the rate over that time.
	Life time.Duration
	Mean record.Rate
}

// Page says which segments of a topic a View is to show. The zero Page is all of them.
type Page struct {
	// Cursor is a View's Next; "" begins with the first.
	Cursor string
	// Limit bounds the segments, 1 to queue.MaxPageSize; 0 is no bound.
	Limit int
	// State shows only open or only sealed segments; the zero State both.
	State SegmentState
}

// SegmentState is whether a segment takes messages.
type SegmentState string

// The states.
const (
	SegmentOpen   SegmentState = "open"
	SegmentSealed SegmentState = "sealed"
)

// StateOf is a segment's state.
func StateOf(seg *record.Segment) SegmentState {
	if seg.Sealed != 0 {
		return SegmentSealed
	}
	return SegmentOpen
}

// SegmentsPage shows some of a topic's segments: a query of the topic's partition and one of its load samples, and a
// call for each hundred segments shown. Errors as topics.Service.Reload; Invalid for limit and state.
func (s *Service) SegmentsPage(ctx context.Context, topic string, p Page) (View, error) {
	if p.Limit < 0 || p.Limit > queue.MaxPageSize {
		return View{}, queue.Invalid("limit", queue.MaxPageSize, "must be 1 to %d", queue.MaxPageSize)
	}
	if p.State != "" && p.State != SegmentOpen && p.State != SegmentSealed {
		return View{}, queue.Invalid("state", nil, "must be open or sealed")
	}
	m, err := s.Topics.Reload(ctx, topic)
	if err != nil {
		return View{}, err
	}
	v := View{Topic: m.Name, Epoch: m.Topic.Epoch, Policy: s.Topics.Policy(m)}
	var shown []*record.Segment
	if shown, v.Next, err = p.of(ctx, m); err != nil {
		return View{}, err
	}
	heads, err := s.Topics.Heads(ctx, m, shown)
	if err != nil {
		return View{}, err
	}
	_, last, err := s.samples(ctx, m.ID())
	if err != nil {
		return View{}, err
	}
	now := s.Clock.Millis()
	v.Segments = make([]SegmentView, len(shown))
	for i, seg := range shown {
		h := heads[i]
		one := SegmentView{Segment: seg, First: h.Start, Next: h.Next, Bytes: h.Bytes, Commits: h.Load.Commits}
		one.mean(now)
		if g := last[seg.ID]; g.sample != nil && seg.Sealed == 0 {
			v.Measured = max(v.Measured, g.at)
			one.Measured, one.Last, one.Rates, one.Hot = true, g.sample.Last, g.sample.Rates, g.sample.Hot
			one.Score = most(v.Policy, g.sample)
		}
		v.Segments[i] = one
	}
	return v, nil
}

// Hot counts the segments of a topic that the leader last found to have most of their load on one slot: one query.
func (s *Service) Hot(ctx context.Context, topic queue.TopicID) (n int, err error) {
	_, last, err := s.samples(ctx, topic)
	for _, g := range last {
		if g.sample.Hot {
			n++
		}
	}
	return n, err
}

// mean works out the rate over the segment's life. What lived for less than a second counts as a second.
func (v *SegmentView) mean(now queue.Millis) {
	end := v.Sealed
	if end == 0 {
		end = now
	}
	v.Life = max(end.Sub(v.Created), 0)
	all := record.SegmentLoad{Messages: uint64(v.Next), Bytes: v.Bytes, Commits: v.Commits}
	v.Mean = since(&all, &record.SegmentLoad{}, max(v.Life, time.Second))
}

// byEpoch begins a cursor into a topic with archived segments, which are by epoch and not by creation.
const byEpoch = "e"

// of finds a page's segments among all of a topic's, and the cursor of the next page.
func (p Page) of(ctx context.Context, m *topics.Map) (shown []*record.Segment, next string, err error) {
	all, place := m.Segments, byCreation
	if !m.HasAllSegments() && p.State != SegmentOpen {
		place = func(seg *record.Segment) string { return byEpoch + topics.SortKey(seg) }
		after, ok := strings.CutPrefix(p.Cursor, byEpoch)
		if !ok {
			p.Cursor, after = "", "" // from before the first segments were archived: the listing begins again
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
		if p.Limit > 0 && len(shown) == p.Limit {
			return shown, place(shown[len(shown)-1]), nil
		}
		shown = append(shown, seg)
	}
	return shown, "", nil
}

func byCreation(seg *record.Segment) string { return fmt.Sprintf("%015d/%s", seg.Created, seg.ID) }

// conflict is a change that the topic is not in the state for; asking again as it is does not help.
func conflict(op, subject string, code queue.Code, format string, args ...any) error {
	return &queue.Error{Op: op, Subject: subject, Kind: queue.KindConflict, Code: code, Message: fmt.Sprintf(format, args...)}
}
