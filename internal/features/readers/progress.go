package readers

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"
	"sort"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// pendingWindow is how many segments may be pending beyond the number of open ones. It keeps the group's record from
// growing with the topic's history.
const pendingWindow = 256

// progress is a request's private copy of the readers' position, with a Map that is recent enough for all pending
// segments.
type progress struct {
	record.ReaderGroup
	s *Service
	// name is the name by which the caller refers to the topic.
	name string
	m    *catalog.Map
	// changed is true if the group's record has to be written.
	changed bool
	// retained is nil until readRetained has read it.
	retained *record.Retained
}

func (s *Service) newProgress(name string, m *catalog.Map, stored *record.ReaderGroup) *progress {
	p := &progress{ReaderGroup: *stored, s: s, name: name, m: m}
	p.Pending = slices.Clone(p.Pending)
	return p
}

// begin sets the initial position of new readers.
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

// endOf returns a sort key after all segments of an epoch and before all later ones.
func endOf(epoch queue.Epoch) string { return record.ArchiveSK(epoch+1, "") }

func (p *progress) reload(ctx context.Context) error {
	m, err := p.s.reload(ctx, Topic{p.name, p.Topic})
	if err == nil {
		p.m = m
	}
	return err
}

// catchUp reloads the Map if another process has added pending segments that are newer than it.
func (p *progress) catchUp(ctx context.Context) error {
	if n := len(p.Pending); n > 0 && p.Pending[n-1].Epoch > p.m.Topic.Epoch {
		return p.reload(ctx)
	}
	return nil
}

// add marks segments as pending. Segments that are already pending keep their offsets.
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

// reached returns the pending segments for which all older segments are pending or finished.
func (p *progress) reached() []record.PendingSegment {
	return p.Pending[:sort.Search(len(p.Pending), func(i int) bool {
		return record.ArchiveSK(p.Pending[i].Epoch, p.Pending[i].ID) > p.After
	})]
}

// coversMap reports whether every segment of the Map is pending or finished.
func (p *progress) coversMap() bool { return p.After >= endOf(p.m.Topic.Epoch) }

// extend marks the next segments as pending, provided that at least half of a window of the given size is free.
func (p *progress) extend(ctx context.Context, size int) error {
	capacity := len(p.m.Open) + size - len(p.reached())
	if p.coversMap() || capacity < size/2 {
		return nil
	}
	segs, err := p.m.List(ctx, p.After, capacity, false)
	if err != nil {
		return err
	}
	// The archive may be newer than the Map, and then holds only some of the segments of later epochs.
	segs = slices.DeleteFunc(segs, func(seg *record.Segment) bool { return seg.Epoch > p.m.Topic.Epoch })
	p.After = endOf(p.m.Topic.Epoch)
	if len(segs) == capacity {
		p.After = catalog.SortKey(segs[capacity-1])
	}
	p.add(segs, nil)
	return nil
}

// advance removes the finished segments from the pending ones, and adds those that come next.
func (p *progress) advance(ctx context.Context, finished map[queue.SegmentID]bool) error {
	stale := false
	p.Pending = slices.DeleteFunc(p.Pending, func(seg record.PendingSegment) bool {
		if finished[seg.ID] {
			p.changed, stale = true, stale || !closed(p.m, seg.ID)
		}
		return finished[seg.ID]
	})
	// Only a Map that was read after a segment was closed can show that the segment has no successors.
	if stale || p.changed && len(p.Pending) == 0 && p.coversMap() {
		if err := p.reload(ctx); err != nil {
			return err
		}
	}
	return p.extend(ctx, pendingWindow)
}

// closed reports whether a segment has been split or merged. m must not be older than the segment.
func closed(m *catalog.Map, id queue.SegmentID) bool {
	seg := m.Segment(id)
	return seg == nil || seg.Sealed != 0
}

// ready returns the segments that may be read now. It compares slots instead of following predecessors, because
// retention may have removed an empty segment between two that have messages.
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

// heads reads the heads of distinct segments. Segments that retention has removed are missing from the result.
func (p *progress) heads(ctx context.Context, ids []queue.SegmentID) (map[queue.SegmentID]*record.Head, error) {
	for reloaded := false; ; reloaded = true {
		segs, err := p.m.FindEach(ctx, ids)
		if err != nil {
			return nil, err
		}
		heads, err := p.s.Catalog.Heads(ctx, p.m, segs)
		if !reloaded && (len(segs) < len(ids) || queue.Is(err, queue.KindCorrupt)) { // perhaps created or removed since the Map was read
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

// readRetained reads the topic's counts of dropped messages, once for all segments.
func (p *progress) readRetained(ctx context.Context, m *catalog.Map) (*record.Retained, error) {
	if p.retained == nil {
		retained, err := p.s.Catalog.Retained(ctx, m)
		if err != nil {
			return nil, err
		}
		p.retained = retained
	}
	return p.retained, nil
}

// Truncation, a purge or a retention by age or size can overtake a group's checkpoint. The messages
// that it has missed are counted in the transaction that moves the checkpoint past them, so a retried request does not
// count them twice.

// countDropped counts the dropped messages in moved, the range that a checkpoint advances over. reported is the offset
// below which the member found messages dropped. It is needed because a read also omits messages older than the
// retention age, which the head does not show yet.
func (p *progress) countDropped(ctx context.Context, h *record.Head, moved record.OffsetRange, reported queue.Offset) error {
	if moved.Lo == moved.Hi {
		return nil
	}
	below, err := p.m.DroppedBelow(ctx, h, moved.Lo, p.readRetained)
	if end := min(max(below, reported), moved.Hi); err == nil && end > moved.Lo {
		p.addDropped(uint64(end-moved.Lo), p.truncatedIn(h, record.OffsetRange{Lo: moved.Lo, Hi: end}))
	}
	return err
}

// truncatedIn returns how many messages of a range a truncation or a purge has dropped.
func (p *progress) truncatedIn(h *record.Head, r record.OffsetRange) uint64 {
	end := min(p.m.Topic.Start.At(h.Segment, h.Epoch).Offset, r.Hi)
	return uint64(end - min(end, r.Lo))
}

// addDropped counts messages that a checkpoint has passed. truncated is a part of them.
func (p *progress) addDropped(messages, truncated uint64) {
	p.DroppedUnread, p.changed = p.DroppedUnread+messages, true
	if truncated > 0 {
		p.AddTruncated(truncated)
	}
	if messages > truncated {
		p.SetGapPassed(p.s.Clock.Millis())
	}
}

// droppedAhead returns the first readable offset after a checkpoint, and how many dropped messages lie before it.
func (p *progress) droppedAhead(ctx context.Context, h *record.Head, checkpoint queue.Offset) (first queue.Offset, dropped uint64, _ error) {
	below, err := p.m.DroppedBelow(ctx, h, checkpoint, p.readRetained)
	if err != nil {
		return 0, 0, err
	}
	if first, err = p.s.Topics.FirstReadable(ctx, p.m, h, checkpoint); err != nil {
		return 0, 0, err
	}
	tooOld := first - min(first, max(h.Start, checkpoint))
	return first, uint64(max(below, checkpoint) - checkpoint + tooOld), nil
}
