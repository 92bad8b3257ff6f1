package topics

import (
	"cmp"
	"context"
	"iter"
	"math"
	"slices"
	"sync"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Sealed segments that all subscriptions have passed are archived: the leader moves their descriptors to a partition of
// their own, so that a map costs the same however long the topic's history is (docs/internals/decisions/0021). Nothing rests on the
// subscriptions having passed them. One that is new or was moved back finds what it needs there, by its position.

const (
	// defaultKeepSealed is the default of Deps.KeepSealed.
	defaultKeepSealed = 100
	// viewSegments is how many archived segments a subscription reads at a time.
	viewSegments = 256
)

// archive is what a Map knows of the archived segments.
type archive struct {
	// store has them; nil in a map that was not read from one.
	store meta.Store
	// keep is Deps.KeepSealed: a subscription that lists more drained segments is moved over them.
	keep int
	// archived is the latest epoch that any of them can be of; 0 if there are none.
	archived queue.Epoch
	// views has the newest that For has made, by subscription id, and the segments that Find has read, by theirs.
	views *sync.Map
	// of is the map that this one is a view of. If it is partial, it lacks the archived segments of epochs after through.
	of      *Map
	partial bool
	through queue.Epoch
}

// view is a map made for a subscription, as that was then.
type view struct {
	*Map
	sub *record.Subscription
}

// ViewFor is the map as a subscription needs it: with the oldest archived segments that it has not passed. There are none for
// most, and then it is the map itself and costs nothing. Otherwise it takes up to three reads. The subscription comes back as it
// is known to be by now: it moves on more often than maps are read.
func (m *Map) ViewFor(ctx context.Context, sub *record.Subscription) (*Map, *record.Subscription, error) {
	if m.of != nil {
		m = m.of
	}
	if m.archived == 0 || m.store == nil {
		return m, sub, nil
	}
	if found, ok := m.views.Load(sub.ID); ok {
		v, _ := found.(view)
		if v.sub.Behind > sub.Behind || v.sub.Behind == sub.Behind && len(v.sub.Cut) <= len(sub.Cut) {
			return v.Map, v.sub, nil
		}
	}
	var named []queue.SegmentID // in the subscription's cut, and not in the map
	for id := range sub.Cut {
		if m.byID[id] == nil {
			named = append(named, id)
		}
	}
	if sub.Behind >= m.archived && len(named) == 0 {
		return m, sub, nil
	}
	slices.Sort(named) // the simulator needs the same store calls in each run
	made, err := m.view(ctx, sub, named)
	if err == nil {
		m.views.Store(sub.ID, view{made, sub})
	}
	return made, sub, err
}

func (m *Map) view(ctx context.Context, sub *record.Subscription, named []queue.SegmentID) (*Map, error) {
	more, err := m.find(ctx, named)
	if err != nil {
		return nil, err
	}
	// Those after the position come below, in their order.
	more = slices.DeleteFunc(more, func(seg *record.ArchivedSegment) bool { return seg.Epoch > sub.Behind })
	through, partial := sub.Behind, len(more) >= viewSegments
	if !partial {
		for seg, err := range m.older(ctx, record.ArchiveSK(sub.Behind+1, ""), viewSegments+1) {
			if err != nil {
				return nil, err
			}
			if partial = len(more) >= viewSegments && seg.Epoch > through; partial {
				break
			}
			more, through = append(more, seg), seg.Epoch
		}
	}
	return m.with(more, archive{store: m.store, keep: m.keep, of: m, partial: partial, through: through})
}

// older gives the segments that are not in the topic's partition, from a Place on, limit to a query: those that a fork inherits, and
// then the archived ones.
func (m *Map) older(ctx context.Context, from string, limit int) iter.Seq2[*record.ArchivedSegment, error] {
	return m.Lineage.Archived(ctx, m.store, meta.Range{PK: record.ArchivePK(m.ID()), From: from, Limit: limit})
}

// with adds archived segments to a map, unless it has them still.
func (m *Map) with(more []*record.ArchivedSegment, of archive) (*Map, error) {
	n := &Map{
		Name: m.Name, Via: m.Via, Lineage: m.Lineage, Topic: m.Topic, Version: m.Version, Segments: slices.Clone(m.Segments), Subscriptions: m.Subscriptions,
		versions: m.versions, archive: of,
	}
	for _, seg := range more {
		if m.byID[seg.ID] == nil {
			n.Segments = append(n.Segments, &seg.Segment)
		}
	}
	return n.index()
}

// MayLackPredecessors reports whether a segment may have predecessors that the subscription needs, and that this view of the map is too
// small for.
func (m *Map) MayLackPredecessors(seg *record.Segment) bool {
	return m.partial && seg.Epoch > m.through+1
}

// Partial reports whether this view of the map lacks segments that its subscription has yet to read.
func (m *Map) Partial() bool { return m.partial }

// HasAllSegments reports whether the topic has no archived or inherited segments.
func (m *Map) HasAllSegments() bool { return m.archived == 0 }

// IsView reports whether For made the map, and a subscription reads archived segments.
func (m *Map) IsView() bool { return m.of != nil }

// MessagesBeyondView counts the messages of the archived segments that a view is too small for: a query for each thousand of them.
func (m *Map) MessagesBeyondView(ctx context.Context) (messages uint64, err error) {
	if !m.partial {
		return 0, nil
	}
	for seg, err := range m.older(ctx, record.ArchiveSK(m.through+1, ""), 0) {
		if err != nil {
			return 0, err
		}
		if m.byID[seg.ID] == nil {
			messages += uint64(seg.Next - min(seg.Next, m.Topic.Start.At(seg.ID, seg.Epoch).Offset))
		}
	}
	return messages, nil
}

// Find finds a segment by id, archived or not; nil if the topic has none of that id.
func (m *Map) Find(ctx context.Context, id queue.SegmentID) (*record.Segment, error) {
	if seg := m.Segment(id); seg != nil || m.archived == 0 || m.store == nil || !queue.ValidID(string(id)) {
		return seg, nil
	}
	known := cmp.Or(m.of, m).views
	if found, ok := known.Load(id); ok {
		seg, _ := found.(*record.Segment)
		return seg, nil
	}
	found, err := m.find(ctx, []queue.SegmentID{id})
	if err != nil || len(found) == 0 {
		return nil, err
	}
	known.Store(id, &found[0].Segment)
	return &found[0].Segment, nil
}

// find reads archived and inherited segments by their ids, with two calls or so for each hundred. Their heads know their epochs.
func (m *Map) find(ctx context.Context, ids []queue.SegmentID) ([]*record.ArchivedSegment, error) {
	items, err := meta.GetEach(ctx, m.store, ids, record.HeadKey)
	if err != nil {
		return nil, err
	}
	var own, inherited []*record.Head
	for i := range items {
		if h, ok := items[i].Record.(*record.Head); ok && m.Inherits(h.Epoch) {
			inherited = append(inherited, h)
		} else if ok {
			own = append(own, h)
		}
	}
	out, err := m.Lineage.Find(ctx, m.store, inherited)
	if err != nil {
		return nil, err
	}
	items, err = meta.GetEach(ctx, m.store, own, func(h *record.Head) meta.Key {
		return meta.Key{PK: record.ArchivePK(m.ID()), SK: record.ArchiveSK(h.Epoch, h.Segment)}
	})
	for i := range items {
		if seg, ok := items[i].Record.(*record.ArchivedSegment); ok {
			out = append(out, seg)
		}
	}
	return out, err
}

// SortKey orders segments by epoch and id, as List gives them.
func SortKey(seg *record.Segment) string { return record.ArchiveSK(seg.Epoch, seg.ID) }

// List gives the topic's segments, archived or not, from the first after a Place: at most limit, or all if that is 0. With
// sealed it leaves out the open ones.
func (m *Map) List(ctx context.Context, after string, limit int, sealed bool) ([]*record.Segment, error) {
	var out []*record.Segment
	for _, seg := range m.Segments {
		if SortKey(seg) > after && (seg.Sealed != 0 || !sealed) {
			out = append(out, seg)
		}
	}
	if m.archived > 0 && m.store != nil {
		from, n := "", 0
		if after != "" {
			from = meta.After(after)
		}
		for seg, err := range m.older(ctx, from, min(limit, meta.MaxQueryLimit)) {
			if err != nil {
				return nil, err
			}
			if m.byID[seg.ID] == nil {
				out = append(out, &seg.Segment)
			}
			if n++; n == limit {
				break
			}
		}
	}
	slices.SortFunc(out, func(a, b *record.Segment) int { return cmp.Or(cmp.Compare(a.Epoch, b.Epoch), cmp.Compare(a.ID, b.ID)) })
	if limit > 0 && len(out) > limit {
		out = out[:limit]
	}
	return out, nil
}

// MarkDrained gives a subscription's record as it is when more segments are drained. They are listed; if that would be many, or
// some are archived, its position is moved over them, and names the segments before it that are left.
func (m *Map) MarkDrained(ctx context.Context, sub *record.Subscription, drained func(queue.SegmentID) bool) (*record.Subscription, error) {
	m, _, err := m.ViewFor(ctx, sub)
	if err != nil {
		return nil, err
	}
	behind := m.Topic.Epoch
	if m.partial {
		behind = m.through
	}
	next := *sub
	next.Drained = nil
	var after []queue.SegmentID // of Drained, those that the position would not be moved over
	cut := make(map[queue.SegmentID]queue.Offset)
	for id, from := range sub.Cut {
		if m.Segment(id) == nil {
			cut[id] = from
		}
	}
	for _, seg := range m.Segments { // the oldest first, and none that the topic no longer has
		from, named := sub.Cut[seg.ID]
		passed := sub.StartsAfter(seg)
		switch {
		case !passed && drained(seg.ID):
			next.Drained = append(next.Drained, seg.ID)
			if seg.Epoch <= behind {
				continue
			}
			after = append(after, seg.ID)
		case passed:
			continue
		}
		if seg.Epoch <= behind || named {
			cut[seg.ID] = from
		}
	}
	if behind >= sub.Behind && (m.of != nil || m.keep > 0 && len(next.Drained) > max(m.keep, len(cut))) {
		next.Behind, next.Cut, next.Drained = behind, cut, after
	}
	if n := len(next.Drained); n > record.MaxDrained {
		next.Drained = next.Drained[n-record.MaxDrained:]
	}
	return &next, nil
}

// passed are the sealed segments that all subscriptions have passed, by epoch. The positions must reach to the epochs of
// their successors, so that For sees from the map alone that a subscription needs nothing archived.
func (m *Map) passed() []*record.Segment {
	if len(m.Segments) == len(m.Open) {
		return nil
	}
	behind := queue.Epoch(math.MaxUint64)
	for _, sub := range m.Subscriptions {
		if behind = min(behind, sub.Behind); behind == 0 {
			return nil
		}
	}
	named := make(map[queue.SegmentID]bool)
	for _, sub := range m.Subscriptions {
		for id := range sub.Cut {
			named[id] = true
		}
	}
	var out []*record.Segment
	for _, seg := range m.Segments {
		last := seg.Epoch
		for _, id := range seg.Successors {
			if next := m.byID[id]; next != nil {
				last = max(last, next.Epoch-1)
			}
		}
		if seg.Sealed != 0 && last <= behind && !named[seg.ID] {
			out = append(out, seg)
		}
	}
	slices.SortFunc(out, func(a, b *record.Segment) int { return cmp.Compare(SortKey(a), SortKey(b)) })
	return out
}

// lists reports whether a subscription lists so many drained segments that its position should move over them. Consumers see to
// that; where there are none, retention has emptied the segments.
func (m *Map) lists(sub *record.Subscription) bool {
	return len(sub.Drained) > max(m.keep, len(m.Segments)-len(sub.Drained))
}

// moveIdle moves the positions of such subscriptions.
func (s *Service) moveIdle(ctx context.Context, m *Map) (*Map, error) {
	moved := false
	for _, sub := range m.Subscriptions {
		if !m.lists(sub) {
			continue
		}
		drained := make(map[queue.SegmentID]bool)
		for _, id := range sub.Drained {
			drained[id] = true
		}
		_, err := swap(ctx, s, sub.Key(), func(old *record.Subscription) (*record.Subscription, error) {
			next, err := m.MarkDrained(ctx, old, func(id queue.SegmentID) bool { return drained[id] })
			if err != nil || old.ID != sub.ID || next.Behind == old.Behind {
				return old, err
			}
			moved = true
			return next, nil
		})
		if err != nil && !queue.Is(err, queue.KindNotFound) {
			return nil, err
		}
	}
	if !moved {
		return m, nil
	}
	return s.loadID(ctx, m.Name, m.ID())
}

// Archive archives segments if there are more than Deps.KeepSealed that all subscriptions have passed; the newest stay. A
// process that finds them archived already stops. Errors: the store's; the next call continues.
func (s *Service) Archive(ctx context.Context, m *Map) error {
	m, err := s.moveIdle(ctx, m)
	if err != nil {
		return err
	}
	old := m.passed()
	if len(old) <= s.keepSealed {
		return nil
	}
	defer s.cache.drop(m.Name)
	for some := range slices.Chunk(old[:len(old)-s.keepSealed/2], meta.MaxTransactOps-2) {
		if err := s.archive(ctx, m, some); err != nil {
			if isTaken(err) {
				return nil
			}
			return err
		}
	}
	return nil
}

// archive puts the segments into the archive first and removes them from the topic's partition then. Who reads one after the
// other may find a segment twice, but never misses it.
func (s *Service) archive(ctx context.Context, m *Map, segs []*record.Segment) error {
	heads, err := s.Heads(ctx, m, segs)
	if err != nil {
		return err
	}
	sum, found, err := s.archiveOf(ctx, m)
	if err != nil {
		return err
	}
	var puts []meta.Op
	moves := []meta.Op{meta.Check{Key: m.Topic.Key(), If: meta.At(m.Version), Kind: meta.KindTopic}} // the sums go by its start
	for i, seg := range segs {
		sum.Segments++
		sum.Add(heads[i])
		puts = append(puts, meta.Put{Record: &record.ArchivedSegment{Segment: *seg, Next: heads[i].Next}, Version: meta.NewVersion(s.ids)})
		moves = append(moves, meta.Delete{Key: seg.Key(), If: meta.At(m.SegmentVersion(seg.ID)), Kind: meta.KindSegment})
	}
	if _, err := s.meta.Transact(ctx, puts); err != nil {
		return err
	}
	_, err = s.meta.Transact(ctx, append(moves, meta.Put{Record: &sum, If: found, Version: meta.NewVersion(s.ids)}))
	return err
}

// archiveOf reads the sums of a topic's archive, and gives the condition that they have not changed.
func (s *Service) archiveOf(ctx context.Context, m *Map) (record.Archive, meta.Condition, error) {
	sum, version, err := meta.Fetch[*record.Archive](ctx, s.meta, record.ArchiveKey(m.ID()))
	if queue.Is(err, queue.KindNotFound) {
		return record.Archive{Topic: m.ID()}, meta.Absent(), nil
	}
	if err != nil {
		return record.Archive{}, meta.Condition{}, err
	}
	return *sum, meta.At(version), nil
}
