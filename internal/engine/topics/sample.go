package topics

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// sampleSize bounds the segments that one step of Details reads records of.
	sampleSize = meta.MaxGetKeys
	// sampleRounds is through how many generations of empty archived segments the newest message is looked for.
	sampleRounds = 4
)

// sample is the segments at both ends of a topic: those of its map, and the first and last of the archived and inherited ones.
type sample struct {
	m    *Map
	segs map[queue.SegmentID]sampled
	// gap is the epoch from which on segments may be missing; 0 if only those before the topic's start are.
	gap queue.Epoch
}

type sampled struct {
	*record.Segment
	// head is as the topic sees it.
	head *record.Head
}

func (s sampled) empty() bool { return s.head.Start >= s.head.Next }

func few[T any](all []T) []T { return all[:min(len(all), sampleSize)] }

func (s *Service) sampleOf(ctx context.Context, st Status) (_ *sample, err error) {
	p := &sample{m: st.Map, segs: make(map[queue.SegmentID]sampled, len(st.heads))}
	for i, head := range st.heads {
		p.segs[head.Segment] = sampled{st.Segments[i], head}
	}
	if st.HasAllSegments() {
		return p, nil
	}
	if p.gap, err = p.addFrom(ctx, st.Topic.Start.Behind+1); err != nil {
		return nil, err
	}
	if err := p.addNamed(ctx, slices.Collect(maps.Keys(st.Topic.Start.Marks))); err != nil || p.gap == 0 {
		return p, err
	}
	if f := st.Origin(); f != nil { // which may end anywhere in its parent's history
		if _, err := p.addFrom(ctx, f.End.Behind); err != nil {
			return nil, err
		}
		if err := p.addNamed(ctx, slices.Collect(maps.Keys(f.End.Marks))); err != nil {
			return nil, err
		}
	}
	for range sampleRounds {
		var before []queue.SegmentID
		for _, seg := range p.segs {
			if seg.head.Next == 0 && seg.Epoch > p.gap {
				before = append(before, seg.Predecessors...)
			}
		}
		if err := p.addNamed(ctx, before); err != nil {
			return nil, err
		}
	}
	return p, nil
}

// addFrom adds the first older segments from an epoch on. next is the epoch of the one after them; 0 if there is none.
func (p *sample) addFrom(ctx context.Context, epoch queue.Epoch) (next queue.Epoch, _ error) {
	var segs []*record.ArchivedSegment
	for seg, err := range p.m.older(ctx, record.ArchiveSK(epoch, ""), sampleSize+1) {
		if err != nil {
			return 0, err
		}
		if len(segs) == sampleSize {
			next = seg.Epoch
			break
		}
		segs = append(segs, seg)
	}
	return next, p.add(ctx, segs)
}

func (p *sample) addNamed(ctx context.Context, ids []queue.SegmentID) error {
	ids = slices.DeleteFunc(ids, func(id queue.SegmentID) bool { return p.segs[id].head != nil })
	if len(ids) == 0 {
		return nil
	}
	slices.Sort(ids)
	segs, err := p.m.find(ctx, few(slices.Compact(ids)))
	if err != nil {
		return err
	}
	return p.add(ctx, segs)
}

func (p *sample) add(ctx context.Context, segs []*record.ArchivedSegment) error {
	items, err := meta.GetEach(ctx, p.m.store, segs, func(seg *record.ArchivedSegment) meta.Key { return record.HeadKey(seg.ID) })
	for i, item := range items {
		if head, ok := item.Record.(*record.Head); ok { // else retention has just removed the segment
			p.segs[head.Segment] = sampled{&segs[i].Segment, p.m.VisibleHead(head)}
		}
	}
	return err
}

// ordered has predecessors first.
func (p *sample) ordered() []sampled {
	return slices.SortedFunc(maps.Values(p.segs), func(a, b sampled) int { return cmp.Or(cmp.Compare(a.Epoch, b.Epoch), cmp.Compare(a.ID, b.ID)) })
}

func (p *sample) filled() []sampled { return slices.DeleteFunc(p.ordered(), sampled.empty) }

// start is the cut before the first messages, nil if none were dropped.
func (p *sample) start() map[queue.SegmentID]queue.Offset {
	cut, kept := make(map[queue.SegmentID]queue.Offset), make(map[queue.SegmentID]bool)
	dropped := !p.m.Topic.Start.IsZero()
	for _, seg := range p.ordered() {
		first := !slices.ContainsFunc(seg.Predecessors, func(id queue.SegmentID) bool {
			return kept[id] || p.segs[id].head == nil && p.gap != 0 && seg.Epoch > p.gap
		})
		if kept[seg.ID] = !first || !seg.empty() || seg.Sealed == 0; kept[seg.ID] && (first || seg.head.Start > 0) {
			cut[seg.ID] = seg.head.Start
		}
		dropped = dropped || seg.head.Start > 0
	}
	if !dropped {
		return nil
	}
	return cut
}

// end is the cut of a fork. The stored one does not name segments that were sealed and are inherited whole.
func (p *sample) end(f *record.Fork) map[queue.SegmentID]queue.Offset {
	cut, implied := f.End.Offsets(), make(map[queue.SegmentID]bool)
	for _, seg := range slices.Backward(p.ordered()) {
		followed := slices.ContainsFunc(seg.Successors, func(id queue.SegmentID) bool { return implied[id] || p.segs[id].head == nil })
		if seg.Epoch <= f.End.Behind && seg.head.Next > 0 && !followed {
			cut[seg.ID] = seg.head.Next
		}
		_, named := cut[seg.ID]
		implied[seg.ID] = named || followed && seg.Epoch <= f.End.Behind
	}
	return cut
}

// times looks at the first message of the first segments, and at the last of the last ones.
func (s *Service) times(ctx context.Context, p *sample) (oldest, newest queue.Millis, _ error) {
	filled := p.filled()
	anyFilled := func(ids []queue.SegmentID) bool {
		return slices.ContainsFunc(ids, func(id queue.SegmentID) bool { return p.segs[id].head != nil && !p.segs[id].empty() })
	}
	first := few(slices.DeleteFunc(slices.Clone(filled), func(seg sampled) bool { return anyFilled(seg.Predecessors) }))
	last := slices.DeleteFunc(filled, func(seg sampled) bool { return anyFilled(seg.Successors) })
	slices.SortStableFunc(last, func(a, b sampled) int { return cmp.Compare(b.head.LastAppend, a.head.LastAppend) })
	ends := slices.Concat(first, few(last))
	found := make([]queue.Millis, len(ends))
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(headReaders)
	for i, seg := range ends {
		off := seg.head.Next - 1
		if i < len(first) {
			off = seg.head.Start
		}
		g.Go(func() (err error) {
			found[i], err = s.visibleAt(ctx, seg.head, off)
			return err
		})
	}
	err := g.Wait()
	if found = slices.DeleteFunc(found, func(t queue.Millis) bool { return t == 0 }); len(found) == 0 {
		return 0, 0, err
	}
	return slices.Min(found), slices.Max(found), err
}

// visibleAt is 0 if the message's page was just dropped, or is damaged: neither should keep anybody from seeing the topic.
func (s *Service) visibleAt(ctx context.Context, h *record.Head, off queue.Offset) (t queue.Millis, _ error) {
	err := s.walk(ctx, h, record.OffsetRange{Lo: off, Hi: off + 1}, func(_ queue.Offset, r *record.Ref) bool {
		t = r.VisibleAt()
		return false
	})
	if errors.Is(err, errTorn) || queue.Is(err, queue.KindCorrupt) || queue.Is(err, queue.KindNotFound) {
		return 0, nil
	}
	return t, err
}
