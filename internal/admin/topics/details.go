package topics

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Details is the part of a topic's status that may take further reads.
type Details struct {
	// Parent is the topic that this one was forked from, and Cut is where the inherited messages end.
	Parent Relative
	Cut    map[queue.SegmentID]queue.Offset
	// Forks are the forks that hold on to part of the topic's storage, oldest first.
	Forks []Relative
	// Start is where the messages begin; nil if none were dropped.
	Start map[queue.SegmentID]queue.Offset
	// Oldest and Newest are when the first and the last stored message became visible; 0 if there is none, or none was
	// found.
	Oldest, Newest queue.Millis
	// Awaited names the subscriptions whose unfinished messages hold back retention or compaction.
	Awaited []string
}

// Relative is the parent or a fork of a topic.
type Relative struct {
	ID queue.TopicID
	// Name is the topic's last name if it is Deleted.
	Name    string
	Deleted bool
}

// Details returns the details that complete a status. It works from a sample of the segments, so its reads are bounded
// however long the topic's history is. It makes none for a topic without a parent or forks whose refs are all in its
// heads. It returns only store errors.
func (s *Service) Details(ctx context.Context, st Status) (d Details, err error) {
	if d.Forks, err = s.relatives(ctx, st.Topic.Forks); err != nil {
		return d, err
	}
	seen, err := s.sampleOf(ctx, st)
	if err != nil {
		return d, err
	}
	if f := st.Origin(); f != nil {
		parents, err := s.relatives(ctx, []queue.TopicID{f.Parent})
		if err != nil {
			return d, err
		}
		d.Parent, d.Cut = Relative{ID: f.Parent, Deleted: true}, seen.end(f)
		if len(parents) > 0 {
			d.Parent = parents[0]
		}
	}
	d.Start = seen.start()
	if d.Oldest, d.Newest, err = s.messageTimes(ctx, seen); err != nil {
		return d, err
	}
	d.Awaited, err = s.awaitedSubscriptions(ctx, seen)
	return d, err
}

// relatives reads the given topics, and omits those that have been removed.
func (s *Service) relatives(ctx context.Context, ids []queue.TopicID) (out []Relative, _ error) {
	items, err := meta.GetEach(ctx, s.meta, ids, record.TopicKey)
	for _, item := range items {
		if t, ok := item.Record.(*record.Topic); ok {
			out = append(out, Relative{ID: t.ID, Name: t.Name, Deleted: t.State == record.TopicDeleting})
		}
	}
	return out, err
}

// awaitedSubscriptions returns Details.Awaited. It costs one store call per subscription if the topic waits for
// subscriptions at all.
func (s *Service) awaitedSubscriptions(ctx context.Context, seen *sample) ([]string, error) {
	c, subs := seen.m.Topic.Config, seen.m.Subscriptions
	consumed := c.Retention.Consumed > 0
	if compacted := c.Compaction == record.LatestPerKey && !c.CompactUnread; !consumed && !compacted {
		return nil, nil
	}
	names, filled := slices.Sorted(maps.Keys(subs)), seen.nonEmpty()
	err := forEach(ctx, maxConcurrency, names, func(ctx context.Context, i int, name string) error {
		behind, err := s.hasUnfinished(ctx, subs[name], filled)
		if !behind {
			names[i] = ""
		}
		return err
	})
	return slices.DeleteFunc(names, func(name string) bool { return name == "" }), err
}

// hasUnfinished reports whether a subscription has unfinished messages in the first segments that it has not passed.
func (s *Service) hasUnfinished(ctx context.Context, sub *record.Subscription, segs []sampled) (bool, error) {
	segs = slices.DeleteFunc(slices.Clone(segs), func(seg sampled) bool { return sub.StartOffset(seg.Segment, seg.head) >= seg.head.Next })
	items, err := meta.GetEach(ctx, s.meta, capSample(segs), func(seg sampled) meta.Key { return record.CursorKey(sub.ID, seg.ID) })
	if err != nil {
		return false, err
	}
	for i, item := range items {
		if cur, ok := item.Record.(*record.Cursor); !ok || cur.Committed < segs[i].head.Next || cur.Leaves.End != 0 {
			return true, nil
		}
	}
	return false, nil
}

const (
	// sampleSize bounds the segments whose records one step of Details reads.
	sampleSize = meta.MaxGetKeys
	// sampleRounds bounds the generations of empty archived segments that are searched for the newest message.
	sampleRounds = 4
)

// sample holds the segments at both ends of a topic's history: those in its Map, and the first and last of the archived
// and inherited ones.
type sample struct {
	store meta.Store
	m     *catalog.Map
	segs  map[queue.SegmentID]sampled
	// gap is the epoch from which segments may be missing. It is 0 if only segments before the topic's start are
	// missing.
	gap queue.Epoch
}

type sampled struct {
	*record.Segment
	// head is the result of Map.VisibleHead.
	head *record.Head
}

func (s sampled) empty() bool { return s.head.Start >= s.head.Next }

func capSample[T any](all []T) []T { return all[:min(len(all), sampleSize)] }

func (s *Service) sampleOf(ctx context.Context, st Status) (_ *sample, err error) {
	p := &sample{store: s.meta, m: st.Map, segs: make(map[queue.SegmentID]sampled, len(st.heads))}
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
	if f := st.Origin(); f != nil { // a fork may end anywhere in its parent's history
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

// addFrom adds the first archived or inherited segments from an epoch on. next is the epoch of the first segment that
// did not fit, or 0 if all did.
func (p *sample) addFrom(ctx context.Context, epoch queue.Epoch) (next queue.Epoch, _ error) {
	var segs []*record.ArchivedSegment
	for seg, err := range p.m.ArchivedSegments(ctx, record.ArchiveSK(epoch, ""), sampleSize+1) {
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
	segs, err := p.m.ReadArchived(ctx, capSample(slices.Compact(ids)))
	if err != nil {
		return err
	}
	return p.add(ctx, segs)
}

func (p *sample) add(ctx context.Context, segs []*record.ArchivedSegment) error {
	items, err := meta.GetEach(ctx, p.store, segs, func(seg *record.ArchivedSegment) meta.Key { return record.HeadKey(seg.ID) })
	for i, item := range items {
		if head, ok := item.Record.(*record.Head); ok { // otherwise retention has just removed the segment
			p.segs[head.Segment] = sampled{&segs[i].Segment, p.m.VisibleHead(head)}
		}
	}
	return err
}

// ordered returns the segments with predecessors first.
func (p *sample) ordered() []sampled {
	segments := slices.Collect(maps.Values(p.segs))
	slices.SortFunc(segments, func(a, b sampled) int { return cmp.Or(cmp.Compare(a.Epoch, b.Epoch), cmp.Compare(a.ID, b.ID)) })
	return segments
}

func (p *sample) nonEmpty() []sampled { return slices.DeleteFunc(p.ordered(), sampled.empty) }

// start returns the cut before the first messages, or nil if none were dropped.
func (p *sample) start() map[queue.SegmentID]queue.Offset {
	cut, kept := make(map[queue.SegmentID]queue.Offset), make(map[queue.SegmentID]bool)
	dropped := !p.m.Topic.Start.IsZero()
	for _, seg := range p.ordered() {
		first := !slices.ContainsFunc(seg.Predecessors, func(id queue.SegmentID) bool {
			return kept[id] || p.segs[id].head == nil && p.gap != 0 && seg.Epoch > p.gap
		})
		kept[seg.ID] = !first || !seg.empty() || seg.Sealed == 0
		if kept[seg.ID] && (first || seg.head.Start > 0) {
			cut[seg.ID] = seg.head.Start
		}
		dropped = dropped || seg.head.Start > 0
	}
	if !dropped {
		return nil
	}
	return cut
}

// end returns the cut of a fork. The stored cut omits sealed segments that are inherited completely, so it adds those.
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

// messageTimes returns when the oldest and the newest message became visible. It examines the first message of the
// earliest segments and the last message of the latest ones.
func (s *Service) messageTimes(ctx context.Context, p *sample) (oldest, newest queue.Millis, _ error) {
	filled := p.nonEmpty()
	anyFilled := func(ids []queue.SegmentID) bool {
		return slices.ContainsFunc(ids, func(id queue.SegmentID) bool { return p.segs[id].head != nil && !p.segs[id].empty() })
	}
	first := capSample(slices.DeleteFunc(slices.Clone(filled), func(seg sampled) bool { return anyFilled(seg.Predecessors) }))
	last := slices.DeleteFunc(filled, func(seg sampled) bool { return anyFilled(seg.Successors) })
	slices.SortStableFunc(last, func(a, b sampled) int { return cmp.Compare(b.head.LastAppend, a.head.LastAppend) })
	ends := slices.Concat(first, capSample(last))
	found := make([]queue.Millis, len(ends))
	err := forEach(ctx, maxConcurrency, ends, func(ctx context.Context, i int, seg sampled) (err error) {
		off := seg.head.Next - 1
		if i < len(first) {
			off = seg.head.Start
		}
		found[i], err = s.VisibleAt(ctx, seg.head, off)
		if queue.Is(err, queue.KindCorrupt) || queue.Is(err, queue.KindNotFound) {
			return nil // a page that was just dropped or is corrupt should not prevent showing the topic
		}
		return err
	})
	found = slices.DeleteFunc(found, func(t queue.Millis) bool { return t == 0 })
	if len(found) == 0 {
		return 0, 0, err
	}
	return slices.Min(found), slices.Max(found), err
}
