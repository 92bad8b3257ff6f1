package topics

import (
	"cmp"
	"context"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// position is a Start, resolved for each segment of a topic.
type position struct {
	// points are by epoch, so predecessors come first.
	points []*point
	// before is the epoch up to which segments without a point lie before the position; 0 if all have one.
	before queue.Epoch
}

// point is where a position is in one segment. Mark.Bytes is not counted.
type point struct {
	record.Point
	// head is as the topic sees it. That of an archived segment is read only where it is needed: until then it is guessed, and has
	// no more than the segment's end.
	head              *record.Head
	archived, guessed bool
}

// cut is the position as it is stored.
func (p *position) cut() (record.Cut, error) {
	points := make([]record.Point, len(p.points))
	for i, one := range p.points {
		points[i] = one.Point
		points[i].Passed = one.head.Sealed && one.Offset >= one.head.Next
	}
	cut := record.CutOf(points, p.before)
	if cut.Behind < p.before {
		return cut, errTorn // segments were sealed since; a new map has what succeeds them
	}
	return cut, nil
}

// each calls do for all points, several at a time.
func (p *position) each(ctx context.Context, do func(context.Context, *point) error) error {
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(headReaders)
	for _, one := range p.points {
		g.Go(func() error { return do(ctx, one) })
	}
	return g.Wait()
}

// locate resolves a start; field is what errors call it. After errTorn it has to be called with a new map.
func (s *Service) locate(ctx context.Context, m *Map, field string, start Start) (*position, error) {
	if err := s.checkWhole(ctx, m); err != nil {
		return nil, err
	}
	p, err := s.pointsOf(ctx, m, start.Kind != StartLatest) // which is after all archived segments
	if err != nil {
		return nil, err
	}
	switch start.Kind {
	case StartEarliest:
	case StartLatest:
		for _, one := range p.points {
			one.Offset = one.head.Next
		}
	case StartTime:
		if start.Time <= 0 {
			return nil, queue.Invalid(field, nil, "must be a time after 1970")
		}
		err = s.atTime(ctx, m, p, start.Time)
	case StartCut:
		err = p.atCut(field, start.Cut)
	case StartOffset:
		if len(p.points) > 1 || !m.HasAllSegments() {
			return nil, queue.Invalid(field, nil, "is an offset, and the topic has had several segments or is a fork; give a message id or a cut")
		}
		err = p.atCut(field, map[queue.SegmentID]queue.Offset{p.points[0].ID: start.Message.Offset})
	case StartMessage:
		err = s.atMessage(ctx, m, p, field, start.Message)
	default:
		err = queue.Invalid(field, nil, "must be earliest, latest, a time or a cut")
	}
	return p, err
}

// pointsOf is the position at offset 0 of the segments in a map, and with archived of all others, too.
func (s *Service) pointsOf(ctx context.Context, m *Map, archived bool) (*position, error) {
	heads, err := s.Heads(ctx, m, m.Segments)
	if err != nil {
		return nil, err
	}
	p := &position{before: m.archived}
	for i, seg := range m.Segments {
		news := heads[i].Sealed && seg.Sealed == 0 && m.Topic.State == record.TopicOpen
		p.points = append(p.points, &point{Point: record.Point{Segment: seg, NewlySealed: news}, head: heads[i]})
	}
	if archived && !m.HasAllSegments() {
		p.before = 0
		for seg, err := range m.older(ctx, "", 0) {
			if err != nil {
				return nil, err
			}
			if m.byID[seg.ID] == nil {
				head := &record.Head{Segment: seg.ID, Next: seg.Next, Sealed: true}
				p.points = append(p.points, &point{Point: record.Point{Segment: &seg.Segment}, head: head, archived: true, guessed: true})
			}
		}
	}
	slices.SortStableFunc(p.points, func(a, b *point) int { return cmp.Compare(a.Epoch, b.Epoch) })
	return p, nil
}

// readHeads replaces the guessed heads that are needed.
func (s *Service) readHeads(ctx context.Context, m *Map, p *position, needed func(*point) bool) error {
	var points []*point
	var segs []*record.Segment
	for _, one := range p.points {
		if one.guessed && needed(one) {
			points, segs = append(points, one), append(segs, one.Segment)
		}
	}
	heads, err := s.Heads(ctx, m, segs)
	if err != nil {
		return err
	}
	for i, one := range points {
		one.head, one.guessed = heads[i], false
	}
	return nil
}

// atTime moves a position to the first messages that became visible at t or later.
func (s *Service) atTime(ctx context.Context, m *Map, p *position, t queue.Millis) error {
	older := func(one *point) bool { return one.Sealed.Add(queue.GracePeriod) < t }
	err := s.readHeads(ctx, m, p, func(one *point) bool { return !older(one) && one.Created.Add(-queue.GracePeriod) <= t })
	if err != nil {
		return err
	}
	return p.each(ctx, func(ctx context.Context, one *point) (err error) {
		if !one.guessed {
			one.Offset, err = s.firstVisible(ctx, one.head, t)
			one.Offset = min(one.Offset, one.head.Next) // an inherited segment may end within a page
		} else if older(one) {
			one.Offset = one.head.Next
		}
		return err
	})
}

// atCut moves a position to the offsets of some segments, and to the end of their other ancestors.
func (p *position) atCut(field string, cut map[queue.SegmentID]queue.Offset) error {
	ancestors, known := make(map[queue.SegmentID]bool), make(map[queue.SegmentID]bool)
	for _, one := range slices.Backward(p.points) {
		off, named := cut[one.ID]
		switch next := one.head.Next; {
		case off > next:
			return queue.Invalid(field, uint64(next), "offset %d of segment %s is past its next offset %d", off, one.ID, next)
		case named:
			one.Offset, known[one.ID] = off, true
		case ancestors[one.ID]:
			one.Offset = next
		default:
			continue
		}
		for _, id := range one.Predecessors {
			ancestors[id] = true
		}
	}
	for id := range cut {
		if !known[id] {
			return queue.Invalid(field, nil, "the topic has no segment %q", id)
		}
	}
	return nil
}

// atMessage moves a position to a message, and in other segments to its time.
func (s *Service) atMessage(ctx context.Context, m *Map, p *position, field string, id queue.MessageID) error {
	has := func(one *point) bool { return one.ID == id.Segment }
	if err := s.readHeads(ctx, m, p, has); err != nil {
		return err
	}
	i := slices.IndexFunc(p.points, has)
	if i < 0 || id.Offset < p.points[i].head.Start || id.Offset >= p.points[i].head.Next {
		return queue.Invalid(field, nil, "the topic has no message %s", id)
	}
	var t queue.Millis
	err := s.walk(ctx, p.points[i].head, record.OffsetRange{Lo: id.Offset, Hi: id.Offset + 1}, func(_ queue.Offset, r *record.Ref) bool {
		t = r.VisibleAt()
		return false
	})
	if err == nil {
		err = s.atTime(ctx, m, p, t)
	}
	if err != nil {
		return err
	}
	return p.atCut(field, map[queue.SegmentID]queue.Offset{id.Segment: id.Offset})
}
