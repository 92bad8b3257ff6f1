package readers

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"
	"sort"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// window is how many more segments may be pending than the topic has open, so that a record does not grow with the topic's history.
const window = 256

// progress is one call's own copy of how far readers have come, with a map that knows all pending segments.
type progress struct {
	record.ReaderGroup
	s *Service
	// name is what the caller calls the topic.
	name string
	m    *topics.Map
	// changed says that the record has to be put.
	changed bool
}

func (s *Service) progress(name string, m *topics.Map, stored *record.ReaderGroup) *progress {
	p := &progress{ReaderGroup: *stored, s: s, name: name, m: m}
	p.Pending = slices.Clone(p.Pending)
	return p
}

// begin sets the position of new readers.
func (p *progress) begin(ctx context.Context, start topics.Start) error {
	m, cut, behind, err := p.s.Topics.ReaderStart(ctx, p.m, start)
	if err != nil {
		return err
	}
	segs, err := m.FindEach(ctx, slices.Sorted(maps.Keys(cut)))
	if err != nil {
		return err
	}
	p.m, p.After = m, endOf(behind)
	p.add(segs, cut)
	return nil
}

// endOf is a place after all segments of an epoch, and before all later ones.
func endOf(epoch queue.Epoch) string { return record.ArchiveSK(epoch+1, "") }

func (p *progress) reload(ctx context.Context) error {
	m, err := p.s.reload(ctx, Topic{p.name, p.Topic})
	if err == nil {
		p.m = m
	}
	return err
}

// catchUp reads the map again if another process has added pending segments that it is too old for.
func (p *progress) catchUp(ctx context.Context) error {
	if n := len(p.Pending); n > 0 && p.Pending[n-1].Epoch > p.m.Topic.Epoch {
		return p.reload(ctx)
	}
	return nil
}

// add makes segments pending; those that are keep their offsets.
func (p *progress) add(segs []*record.Segment, from map[queue.SegmentID]queue.Offset) {
	for _, seg := range segs {
		p.Pending = append(p.Pending, record.PendingSegment{ID: seg.ID, Epoch: seg.Epoch, Range: seg.Range, Offset: from[seg.ID]})
	}
	slices.SortStableFunc(p.Pending, func(a, b record.PendingSegment) int {
		return cmp.Or(cmp.Compare(a.Epoch, b.Epoch), cmp.Compare(a.ID, b.ID))
	})
	p.Pending = slices.CompactFunc(p.Pending, func(a, b record.PendingSegment) bool { return a.ID == b.ID })
	p.changed = true
}

// reached are the pending segments of which all older ones are pending or finished.
func (p *progress) reached() []record.PendingSegment {
	return p.Pending[:sort.Search(len(p.Pending), func(i int) bool {
		return record.ArchiveSK(p.Pending[i].Epoch, p.Pending[i].ID) > p.After
	})]
}

// whole reports whether every segment of the map is pending or finished.
func (p *progress) whole() bool { return p.After >= endOf(p.m.Topic.Epoch) }

// extend makes the next segments pending, if half of a window of that size is free.
func (p *progress) extend(ctx context.Context, size int) error {
	room := len(p.m.Open) + size - len(p.reached())
	if p.whole() || room < size/2 {
		return nil
	}
	segs, err := p.m.List(ctx, p.After, room, false)
	if err != nil {
		return err
	}
	// The archive may be newer than the map, and has only some segments of later epochs.
	segs = slices.DeleteFunc(segs, func(seg *record.Segment) bool { return seg.Epoch > p.m.Topic.Epoch })
	if p.After = endOf(p.m.Topic.Epoch); len(segs) == room {
		p.After = topics.SortKey(segs[room-1])
	}
	p.add(segs, nil)
	return nil
}

// advance drops finished segments, and adds those that come next.
func (p *progress) advance(ctx context.Context, finished map[queue.SegmentID]bool) error {
	stale := false
	p.Pending = slices.DeleteFunc(p.Pending, func(seg record.PendingSegment) bool {
		if finished[seg.ID] {
			p.changed, stale = true, stale || !closed(p.m, seg.ID)
		}
		return finished[seg.ID]
	})
	// Only a map that was read after a segment had ended can tell that nothing succeeds it.
	if stale || p.changed && len(p.Pending) == 0 && p.whole() {
		if err := p.reload(ctx); err != nil {
			return err
		}
	}
	return p.extend(ctx, window)
}

// closed reports whether a segment that m is not too old for was split or merged.
func closed(m *topics.Map, id queue.SegmentID) bool {
	seg := m.Segment(id)
	return seg == nil || seg.Sealed != 0
}

// ready are the segments that may be read. It goes by slots, not by predecessors: retention may have removed an empty segment
// between two that have messages.
func (p *progress) ready() (out []record.PendingSegment) {
	var taken [queue.Slots / 64]uint64
	for _, seg := range p.reached() {
		free := true
		for lo := seg.Range.Lo; lo < seg.Range.Hi; {
			n := min(64-lo%64, seg.Range.Hi-lo)
			mask := uint64(math.MaxUint64) >> (64 - n) << (lo % 64)
			free = free && taken[lo/64]&mask == 0
			taken[lo/64] |= mask
			lo += n
		}
		if free {
			out = append(out, seg)
		}
	}
	return out
}

// heads reads those of different segments. One that retention has removed has none.
func (p *progress) heads(ctx context.Context, ids []queue.SegmentID) (map[queue.SegmentID]*record.Head, error) {
	for again := false; ; again = true {
		segs, err := p.m.FindEach(ctx, ids)
		if err != nil {
			return nil, err
		}
		heads, err := p.s.Topics.Heads(ctx, p.m, segs)
		if !again && (len(segs) < len(ids) || queue.Is(err, queue.KindCorrupt)) { // made or removed since the map was read?
			if err := p.reload(ctx); err != nil {
				return nil, err
			}
			continue
		}
		if err != nil {
			return nil, err
		}
		out := make(map[queue.SegmentID]*record.Head, len(heads))
		for i, h := range heads {
			out[segs[i].ID] = h
		}
		return out, nil
	}
}
