package topics

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/pkg/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// StartKind is the kind of a Start.
type StartKind uint8

// The kinds of starts.
const (
	// StartEarliest: the first message that can be read.
	StartEarliest StartKind = iota
	// StartLatest: after the last message at the time of the call.
	StartLatest
	// StartTime: the first message that became visible at Start.Time or later.
	StartTime
	// StartCut: the offsets of Start.Cut. Ancestors of its segments are skipped, unless they are in it themselves; all
	// other segments are read from their first message.
	StartCut
)

// Start is where a subscription starts to read. Segments created later (by a split or merge) are
// always read from their first message.
type Start struct {
	Kind StartKind
	Time queue.Millis
	Cut  map[queue.SegmentID]queue.Offset
}

// text is the stored form of a start: equal starts have equal texts.
func (s Start) text() string {
	switch s.Kind {
	case StartLatest:
		return "latest"
	case StartTime:
		return s.Time.String()
	case StartCut:
		h := sha256.New()
		for _, id := range slices.Sorted(maps.Keys(s.Cut)) {
			// A hash, because the whole cut could exceed the size of a record.
			_, _ = fmt.Fprintf(h, "%s-%d\n", id, s.Cut[id])
		}
		return "cut:" + hex.EncodeToString(h.Sum(nil)[:16])
	case StartEarliest:
	}
	return "earliest"
}

// errTorn means that records were read during a change, such as a split or merge, and show only a part of it.
var errTorn = errors.New("the segment map lacks segments that the topic has")

// cut resolves a start to the Cut and Behind of a subscription's record. After errTorn it has to be called with a new map.
func (s *Service) cut(ctx context.Context, m *Map, start Start) (cut map[queue.SegmentID]queue.Offset, behind queue.Epoch, _ error) {
	if start.Kind == StartEarliest {
		return nil, 0, nil
	}
	if err := s.checkWhole(ctx, m); err != nil {
		return nil, 0, err
	}
	var old map[queue.SegmentID]*meta.ArchivedSegment
	if start.Kind != StartLatest { // which is after all of them
		var err error
		if m, old, err = s.withArchived(ctx, m); err != nil {
			return nil, 0, err
		}
	}
	var at func(context.Context, *meta.Head) (queue.Offset, error)
	switch start.Kind {
	case StartLatest:
		at = func(_ context.Context, h *meta.Head) (queue.Offset, error) { return h.Next, nil }
	case StartTime:
		if start.Time <= 0 {
			return nil, 0, queue.Invalid("start", nil, "must be a time after 1970")
		}
		at = func(ctx context.Context, h *meta.Head) (queue.Offset, error) {
			if seg := old[h.Segment]; seg != nil {
				switch {
				case seg.Sealed.Add(queue.GracePeriod) < start.Time:
					return seg.Next, nil
				case seg.Created.Add(-queue.GracePeriod) > start.Time:
					return 0, nil
				}
				var err error
				if h, _, err = meta.Fetch[*meta.Head](ctx, s.meta, meta.HeadKey(seg.ID)); err != nil {
					return 0, err
				}
			}
			return s.firstVisible(ctx, h, start.Time)
		}
	case StartCut:
		ancestors, err := ancestorsOf(m, start.Cut)
		if err != nil {
			return nil, 0, err
		}
		at = func(_ context.Context, h *meta.Head) (queue.Offset, error) {
			off, ok := start.Cut[h.Segment]
			if !ok && ancestors[h.Segment] {
				off = h.Next
			}
			if off > h.Next {
				return 0, queue.Invalid("start", uint64(h.Next), "offset %d of segment %s is past its next offset %d", off, h.Segment, h.Next)
			}
			return off, nil
		}
	default:
		return nil, 0, queue.Invalid("start", nil, "must be earliest, latest, a time or a cut")
	}
	return s.cutBy(ctx, m, old, at)
}

// withArchived adds all archived segments to a map, and returns them by id.
func (s *Service) withArchived(ctx context.Context, m *Map) (*Map, map[queue.SegmentID]*meta.ArchivedSegment, error) {
	if m.archived == 0 {
		return m, nil, nil
	}
	var all []*meta.ArchivedSegment
	old := make(map[queue.SegmentID]*meta.ArchivedSegment)
	for seg, err := range meta.Records[*meta.ArchivedSegment](ctx, s.meta, meta.Range{PK: meta.ArchivePK(m.ID())}) {
		if err != nil {
			return nil, nil, err
		}
		all = append(all, seg)
		old[seg.ID] = seg
	}
	m, err := m.with(all, archive{})
	return m, old, err
}

// checkWhole returns errTorn if the map lacks a predecessor or successor of its segments that the topic's partition has. One that
// is not there either is archived.
func (s *Service) checkWhole(ctx context.Context, m *Map) error {
	var absent []queue.SegmentID
	for _, seg := range m.Segments {
		for _, id := range slices.Concat(seg.Predecessors, seg.Successors) {
			if m.Segment(id) == nil {
				absent = append(absent, id)
			}
		}
	}
	slices.Sort(absent)
	for some := range slices.Chunk(slices.Compact(absent), meta.MaxGetKeys) {
		keys := make([]meta.Key, len(some))
		for i, id := range some {
			keys[i] = (&meta.Segment{Topic: m.ID(), ID: id}).Key()
		}
		found, err := s.meta.GetAll(ctx, keys)
		if err != nil {
			return err
		}
		if slices.ContainsFunc(found, func(item meta.Item) bool { return item.Record != nil }) {
			return errTorn
		}
	}
	return nil
}

// ancestorsOf finds the ancestors of a cut's segments, which may include segments of the cut.
func ancestorsOf(m *Map, cut map[queue.SegmentID]queue.Offset) (map[queue.SegmentID]bool, error) {
	ancestors := make(map[queue.SegmentID]bool)
	var ids []queue.SegmentID
	for id := range cut {
		seg := m.Segment(id)
		if seg == nil {
			return nil, queue.Invalid("start", nil, "the topic has no segment %q", id)
		}
		ids = append(ids, seg.Predecessors...)
	}
	for len(ids) > 0 {
		id := ids[len(ids)-1]
		ids = ids[:len(ids)-1]
		if seg := m.Segment(id); seg != nil && !ancestors[id] {
			ancestors[id] = true
			ids = append(ids, seg.Predecessors...)
		}
	}
	return ancestors, nil
}

// begin is where a subscription starts in one segment.
type begin struct {
	*meta.Segment
	from queue.Offset
	// passed: the segment is sealed and the subscription starts at its end.
	passed bool
	// news: the segment was sealed after the map was read.
	news bool
}

// cutBy asks at for the offset of each segment, several at a time. The heads of those in old are made of what is known.
func (s *Service) cutBy(ctx context.Context, m *Map, old map[queue.SegmentID]*meta.ArchivedSegment, at func(context.Context, *meta.Head) (queue.Offset, error)) (map[queue.SegmentID]queue.Offset, queue.Epoch, error) {
	begins := make([]begin, len(m.Segments))
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(headReaders)
	for i, seg := range m.Segments {
		g.Go(func() error {
			var h *meta.Head
			var err error
			if a := old[seg.ID]; a != nil {
				h = &meta.Head{Segment: a.ID, Next: a.Next, Sealed: true}
			} else if h, _, err = meta.Fetch[*meta.Head](ctx, s.meta, meta.HeadKey(seg.ID)); err != nil {
				return err
			}
			from, err := at(ctx, h)
			begins[i] = begin{seg, from, h.Sealed && from >= h.Next, h.Sealed && seg.Sealed == 0 && m.Topic.State != meta.TopicSealed}
			return err
		})
	}
	if err := g.Wait(); err != nil {
		return nil, 0, err
	}
	cut, behind := shortest(begins, m.archived)
	if behind < m.archived {
		return nil, 0, errTorn // segments were sealed since; a new map has what succeeds them
	}
	return cut, behind, nil
}

// shortest finds the Cut and Behind of a subscription with the fewest entries, because a topic may have had more segments
// than fit into a record. Behind is at least the epoch least, if that is possible.
func shortest(begins []begin, least queue.Epoch) (map[queue.SegmentID]queue.Offset, queue.Epoch) {
	begins = slices.Clone(begins)
	slices.SortStableFunc(begins, func(a, b begin) int { return cmp.Compare(a.Epoch, b.Epoch) })
	drained := drainedOf(begins)
	// Segments sealed since the map was read have successors that it may lack, and that must not be skipped.
	last := queue.Epoch(math.MaxUint64)
	entries := 0
	for _, b := range begins {
		if b.news {
			last = min(last, b.Epoch)
		}
		if b.from > 0 {
			entries++
		}
	}
	behind, fewest := queue.Epoch(0), entries
	if least > 0 {
		fewest = math.MaxInt
	}
	for i, b := range begins {
		if b.from > 0 {
			entries--
		}
		if !drained[b.ID] {
			entries++
		}
		whole := i+1 == len(begins) || begins[i+1].Epoch > b.Epoch
		if whole && b.Epoch >= least && b.Epoch <= last && entries <= fewest {
			behind, fewest = b.Epoch, entries
		}
	}
	cut := make(map[queue.SegmentID]queue.Offset, fewest)
	for _, b := range begins {
		if b.Epoch <= behind && !drained[b.ID] || b.Epoch > behind && b.from > 0 {
			cut[b.ID] = b.from
		}
	}
	return cut, behind
}

// drainedOf finds the segments that are passed, as are all their predecessors. begins are ordered by epoch, so predecessors come
// first.
func drainedOf(begins []begin) map[queue.SegmentID]bool {
	drained := make(map[queue.SegmentID]bool, len(begins))
	for _, b := range begins {
		is := b.passed
		for _, id := range b.Predecessors {
			if p, known := drained[id]; known && !p {
				is = false
			}
		}
		drained[b.ID] = is
	}
	return drained
}

// firstVisible finds the offset of the first message that became visible at t or later; the next
// offset if there is none.
//
// Visible times do not always increase with offsets, because messages may be promoted late. But a page's Rolled, the time
// of the last append before its roll, increases from page to page, and no message of a page became visible after it. So
// the page is found by binary search, and all refs from there on are checked.
func (s *Service) firstVisible(ctx context.Context, h *meta.Head, t queue.Millis) (queue.Offset, error) {
	lo, hi := h.Start, h.TailFirst
	for lo < hi {
		page, _, err := meta.FetchPage(ctx, s.meta, h.Segment, lo+(hi-lo)/2)
		if err != nil {
			return 0, err
		}
		if page.Rolled < t {
			lo = page.Next()
		} else {
			hi = max(page.First, h.Start)
		}
	}
	for from := hi; from < h.TailFirst; {
		page, _, err := meta.FetchPage(ctx, s.meta, h.Segment, from)
		if err != nil {
			return 0, err
		}
		if off, ok := firstOf(page.First, page.Refs, t); ok {
			return max(off, h.Start), nil
		}
		from = page.Next()
	}
	if off, ok := firstOf(h.TailFirst, h.Tail, t); ok {
		return max(off, h.Start), nil
	}
	return h.Next, nil
}

func firstOf(off queue.Offset, refs []meta.Ref, t queue.Millis) (queue.Offset, bool) {
	for i := range refs {
		if refs[i].VisibleAt() >= t {
			return off, true
		}
		off += queue.Offset(refs[i].Count)
	}
	return 0, false
}
