package topics

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// StartKind is the kind of a Start.
type StartKind uint8

// The kinds of starts.
const (
	// StartEarliest is the first readable message.
	StartEarliest StartKind = iota
	// StartLatest is just after the last message at the time of the call.
	StartLatest
	// StartTime is the first message that became visible at or after Start.Time.
	StartTime
	// StartCut is the offsets in Start.Cut. Ancestors of its segments are skipped unless the cut names them too. All
	// other segments are read from their first message.
	StartCut
	// StartMessage is Start.Message. In segments that are not ancestors of its segment, it is the time at which that
	// message became visible.
	StartMessage
	// StartOffset is Start.Message.Offset, in a topic that has only ever had one segment.
	StartOffset
)

// Start is a position in a topic: where a subscription starts to read, where a topic is truncated, or where a fork
// ends. Segments that a split or merge creates later are always read from their first message.
type Start struct {
	Kind    StartKind
	Time    queue.Millis
	Message queue.MessageID
	Cut     map[queue.SegmentID]queue.Offset
}

// text returns the stored form of a start. Equal starts have equal texts.
func (s Start) text() string {
	switch s.Kind {
	case StartLatest:
		return "latest"
	case StartTime:
		return s.Time.String()
	case StartCut:
		h := sha256.New()
		for _, id := range slices.Sorted(maps.Keys(s.Cut)) {
			// Store a hash, because the whole cut could exceed the maximum size of a record.
			_, _ = fmt.Fprintf(h, "%s-%d\n", id, s.Cut[id])
		}
		return "cut:" + hex.EncodeToString(h.Sum(nil)[:16])
	case StartMessage:
		return s.Message.String()
	case StartOffset:
		return fmt.Sprint("offset:", s.Message.Offset)
	case StartEarliest:
	}
	return "earliest"
}

// errTornRead means that records were read during a change, such as a split or merge, and reflect only part of it. The
// caller must reload the Map and start over.
var errTornRead = fmt.Errorf("the segment map lacks segments that the topic has: %w", meta.ErrStale)

// resolveStart resolves a start to the Cut and Behind fields of a subscription. It may return errTornRead.
func (s *Service) resolveStart(ctx context.Context, m *catalog.Map, start Start) (map[queue.SegmentID]queue.Offset, queue.Epoch, error) {
	if start.Kind == StartEarliest {
		return earliest(ctx, m)
	}
	p, err := s.locate(ctx, m, "start", start)
	if err != nil {
		return nil, 0, err
	}
	cut, err := p.cut()
	return cut.Offsets(), cut.Behind, err
}

// earliest resolves StartEarliest. In a truncated topic it returns the topic's start, so that a subscription need not
// read through an archive of empty segments.
func earliest(ctx context.Context, m *catalog.Map) (map[queue.SegmentID]queue.Offset, queue.Epoch, error) {
	start := m.Topic.Start
	if m.HasAllSegments() || start.Behind == 0 {
		return nil, 0, nil
	}
	cut := make(map[queue.SegmentID]queue.Offset)
	found, err := m.FindEach(ctx, slices.Sorted(maps.Keys(start.Marks))) // some may be archived, or removed by now
	for _, seg := range found {
		cut[seg.ID] = 0
	}
	return cut, start.Behind, err
}

// checkComplete returns errTornRead if the Map lacks a predecessor or successor of its segments that the topic's
// partition has. A segment that is missing from the partition too has been archived.
func (s *Service) checkComplete(ctx context.Context, m *catalog.Map) error {
	var absent []queue.SegmentID
	for _, seg := range m.Segments {
		for _, id := range slices.Concat(seg.Predecessors, seg.Successors) {
			if m.Segment(id) == nil {
				absent = append(absent, id)
			}
		}
	}
	slices.Sort(absent)
	for chunk := range slices.Chunk(slices.Compact(absent), meta.MaxGetKeys) {
		keys := make([]meta.Key, len(chunk))
		for i, id := range chunk {
			keys[i] = (&record.Segment{Topic: m.ID(), ID: id}).Key()
		}
		found, err := s.meta.GetAll(ctx, keys)
		if err != nil {
			return err
		}
		if slices.ContainsFunc(found, func(item meta.Item) bool { return item.Record != nil }) {
			return errTornRead
		}
	}
	return nil
}

// ReaderStart resolves a start for readers without a subscription. cut and behind are as in record.Subscription, and
// refer to the returned Map, which may be newer than m. StartEarliest and StartTime skip messages that were already
// dropped.
//
// Errors: Invalid; Conflict if the topic's segments keep changing.
func (s *Service) ReaderStart(
	ctx context.Context, m *catalog.Map, start Start,
) (_ *catalog.Map, cut map[queue.SegmentID]queue.Offset, behind queue.Epoch, err error) {
	resolve := s.resolveStart
	if start.Kind == StartEarliest || start.Kind == StartTime && start.Time > 0 {
		retention, err := s.hasHadRetention(ctx, m)
		switch truncated := m.Topic.Start; {
		case err != nil:
			return nil, nil, 0, err
		case !retention && start.Kind == StartEarliest && (m.Topic.Depth == 0 || truncated.IsZero()):
			return m, truncated.Offsets(), truncated.Behind, nil // avoids reading the archive
		case retention, !truncated.IsZero():
			resolve = s.readableCut
		}
	}
	for range maxAttempts {
		if m, err = s.catalog.OpenID(ctx, m.Name, m.ID()); err != nil {
			return nil, nil, 0, err
		}
		if cut, behind, err = resolve(ctx, m, start); !errors.Is(err, errTornRead) {
			return m, cut, behind, err
		}
	}
	return nil, nil, 0, catalog.ContentionError("resolve start", m.Name)
}

// position is a Start that has been resolved to an offset in each segment of a topic.
type position struct {
	// points are ordered by epoch, so predecessors come first.
	points []*point
	// before is the epoch up to which segments without a point lie before the position. It is 0 if every segment has a
	// point.
	before queue.Epoch
}

// point is the offset of a position in one segment. locate does not fill in Mark.Bytes.
type point struct {
	record.Point
	// head is the visible head. The head of an archived segment is read only when needed. Until then it is a
	// placeholder that holds just the segment's end.
	head                  *record.Head
	archived, placeholder bool
}

// cut returns the position in its stored form.
func (p *position) cut() (record.Cut, error) {
	points := make([]record.Point, len(p.points))
	for i, pt := range p.points {
		points[i] = pt.Point
		points[i].Passed = pt.head.Sealed && pt.Offset >= pt.head.Next
	}
	cut := record.CutOf(points, p.before)
	if cut.Behind < p.before {
		return cut, errTornRead // segments were sealed concurrently; a new Map has their successors
	}
	return cut, nil
}

// locate resolves a start to a position. field names the start in errors. It may return errTornRead.
func (s *Service) locate(ctx context.Context, m *catalog.Map, field string, start Start) (*position, error) {
	if err := s.checkComplete(ctx, m); err != nil {
		return nil, err
	}
	p, err := s.pointsOf(ctx, m, start.Kind != StartLatest) // the latest start lies after all archived segments
	if err != nil {
		return nil, err
	}
	switch start.Kind {
	case StartEarliest:
	case StartLatest:
		for _, pt := range p.points {
			pt.Offset = pt.head.Next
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
			return nil, queue.Invalid(field, nil, "is an offset, but the topic has had several segments or is a fork; use a message id or a cut")
		}
		err = p.atCut(field, map[queue.SegmentID]queue.Offset{p.points[0].ID: start.Message.Offset})
	case StartMessage:
		err = s.atMessage(ctx, m, p, field, start.Message)
	default:
		err = queue.Invalid(field, nil, "must be earliest, latest, a time or a cut")
	}
	return p, err
}

// pointsOf returns the position at offset 0 of the segments in a Map. If archived is true, it also includes the
// archived and inherited segments.
func (s *Service) pointsOf(ctx context.Context, m *catalog.Map, archived bool) (*position, error) {
	heads, err := s.catalog.Heads(ctx, m, m.Segments)
	if err != nil {
		return nil, err
	}
	p := &position{before: m.ArchivedEpoch()}
	for i, seg := range m.Segments {
		newlySealed := heads[i].Sealed && seg.Sealed == 0 && m.Topic.State == record.TopicOpen
		p.points = append(p.points, &point{Point: record.Point{Segment: seg, NewlySealed: newlySealed}, head: heads[i]})
	}
	if archived && !m.HasAllSegments() {
		p.before = 0
		for seg, err := range m.ArchivedSegments(ctx, "", 0) {
			if err != nil {
				return nil, err
			}
			if m.Segment(seg.ID) == nil {
				head := &record.Head{Segment: seg.ID, Next: seg.Next, Sealed: true}
				p.points = append(p.points, &point{Point: record.Point{Segment: &seg.Segment}, head: head, archived: true, placeholder: true})
			}
		}
	}
	slices.SortStableFunc(p.points, func(a, b *point) int { return cmp.Compare(a.Epoch, b.Epoch) })
	return p, nil
}

// readHeads replaces the placeholder heads of the points that need the real one.
func (s *Service) readHeads(ctx context.Context, m *catalog.Map, p *position, needed func(*point) bool) error {
	var points []*point
	var segs []*record.Segment
	for _, pt := range p.points {
		if pt.placeholder && needed(pt) {
			points, segs = append(points, pt), append(segs, pt.Segment)
		}
	}
	heads, err := s.catalog.Heads(ctx, m, segs)
	if err != nil {
		return err
	}
	for i, pt := range points {
		pt.head, pt.placeholder = heads[i], false
	}
	return nil
}

// atTime moves a position to the first messages that became visible at t or later.
func (s *Service) atTime(ctx context.Context, m *catalog.Map, p *position, t queue.Millis) error {
	older := func(pt *point) bool { return pt.Sealed.Add(queue.GracePeriod) < t }
	err := s.readHeads(ctx, m, p, func(pt *point) bool { return !older(pt) && pt.Created.Add(-queue.GracePeriod) <= t })
	if err != nil {
		return err
	}
	return forEach(ctx, maxConcurrency, p.points, func(ctx context.Context, _ int, pt *point) (err error) {
		if !pt.placeholder {
			pt.Offset, err = s.firstVisible(ctx, pt.head, t)
			pt.Offset = min(pt.Offset, pt.head.Next) // an inherited segment may end within a page
		} else if older(pt) {
			pt.Offset = pt.head.Next
		}
		return err
	})
}

// atCut moves a position to the offsets in cut, and to the end of those segments' ancestors that cut does not name.
func (p *position) atCut(field string, cut map[queue.SegmentID]queue.Offset) error {
	ancestors, known := make(map[queue.SegmentID]bool), make(map[queue.SegmentID]bool)
	for _, pt := range slices.Backward(p.points) {
		off, named := cut[pt.ID]
		switch next := pt.head.Next; {
		case off > next:
			return queue.Invalid(field, uint64(next), "offset %d of segment %s is past its next offset %d", off, pt.ID, next)
		case named:
			pt.Offset, known[pt.ID] = off, true
		case ancestors[pt.ID]:
			pt.Offset = next
		default:
			continue
		}
		for _, id := range pt.Predecessors {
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

// atMessage moves a position to a message and, in the other segments, to the time at which it became visible.
func (s *Service) atMessage(ctx context.Context, m *catalog.Map, p *position, field string, id queue.MessageID) error {
	has := func(pt *point) bool { return pt.ID == id.Segment }
	if err := s.readHeads(ctx, m, p, has); err != nil {
		return err
	}
	i := slices.IndexFunc(p.points, has)
	if i < 0 || id.Offset < p.points[i].head.Start || id.Offset >= p.points[i].head.Next {
		return queue.Invalid(field, nil, "the topic has no message %s", id)
	}
	t, err := s.readVisibleAt(ctx, p.points[i].head, id.Offset)
	if err == nil {
		err = s.atTime(ctx, m, p, t)
	}
	if err != nil {
		return err
	}
	return p.atCut(field, map[queue.SegmentID]queue.Offset{id.Segment: id.Offset})
}
