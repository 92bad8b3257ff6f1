package topics

import (
	"cmp"
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxFirstSegments bounds the segments that a fork begins with, so that it takes one transaction. The leader splits them up
	// to the topic's minimum.
	maxFirstSegments = 32
	// maxCounted bounds the refs of a segment that a fork reads to count its bytes.
	maxCounted = 2_000
)

// Fork makes a topic that has the messages of another before a position, without copying any, in one transaction
// (docs/internals/decisions/0037). It takes the config, but no subscriptions and no delayed messages. It is idempotent: created is false
// if the new name belongs to a fork of that topic for which the same position was given.
//
// Errors: NotFound with CodeTopicNotFound; Exists with CodeTopicExists; Invalid (field "at"), also past queue.MaxForks and
// queue.MaxForkDepth; Denied as CheckScope; the store's.
func (s *Service) Fork(ctx context.Context, name, to string, at Start) (_ Status, created bool, _ error) {
	if err := cmp.Or(queue.ValidateTopicName("topic", name), queue.ValidateTopicName("to", to)); err != nil {
		return Status{}, false, err
	}
	if at.Kind == StartCut && len(at.Cut) == 0 {
		return Status{}, false, queue.Invalid("at", nil, "names no segment; for a fork without messages give earliest")
	}
	var id queue.TopicID
	err := s.commit(ctx, "fork topic", name, func() ([]meta.Op, error) {
		m, err := s.Reload(ctx, name)
		if err != nil {
			return nil, err
		}
		if err := CheckScope(ctx, "a fork", m); err != nil {
			return nil, err
		}
		taken, err := s.lookUp(ctx, to)
		if err != nil {
			return nil, err
		}
		if created = taken == nil; !created {
			id = taken.Topic
			return nil, s.sameFork(ctx, m, taken, at)
		}
		id = s.ids.Topic()
		return s.planFork(ctx, m, &record.Name{Name: to, Topic: id, Created: s.clock.Millis(), Forked: true}, at)
	})
	s.cache.drop(to)
	if err != nil {
		return Status{}, false, err
	}
	st, err := s.statusAfter(ctx, to, id)
	if err == nil && len(st.Open) < st.Policy.Min {
		s.wakeLeader()
	}
	return st, created, err
}

// sameFork refuses a name unless an earlier try of the call has taken it.
func (s *Service) sameFork(ctx context.Context, parent *Map, taken *entry, at Start) error {
	if !taken.IsLink() && taken.topic.Depth > 0 {
		f, _, err := meta.Fetch[*record.Fork](ctx, s.meta, record.ForkKey(taken.Topic, taken.topic.Depth))
		if queue.Is(err, queue.KindNotFound) {
			return errTorn
		}
		if err != nil || f.Parent == parent.ID() && f.At == at.text() {
			return err
		}
	}
	return nameTaken(ctx, "fork topic", taken.Name)
}

// planFork works out the transaction. It holds only while the parent's record is as it was before the heads were read. So no segment was
// split in between, each key has a prefix in the cut, and the parent's start is still the same.
func (s *Service) planFork(ctx context.Context, m *Map, name *record.Name, at Start) (_ []meta.Op, err error) {
	keeps := m.Topic.Config.Retention
	undropped, err := s.noDrops(ctx, m)
	if err != nil {
		return nil, err
	}
	var sum record.Archive
	if !m.HasAllSegments() {
		if m, sum, _, err = s.withSums(ctx, m); err != nil {
			return nil, err
		}
	}
	switch {
	case m.Topic.Config.Retention != keeps:
		return nil, errTorn
	case len(m.Topic.Forks) >= queue.MaxForks:
		return nil, queue.Invalid("topic", queue.MaxForks, "has %d forks already; a deleted one counts for some hours", queue.MaxForks)
	case m.Topic.Depth >= queue.MaxForkDepth:
		return nil, queue.Invalid("topic", queue.MaxForkDepth, "is the last of a chain of %d forks, which cannot be longer", queue.MaxForkDepth)
	}
	f := &record.Fork{
		Topic: name.Topic, Parent: m.ID(), Depth: m.Topic.Depth + 1, Epoch: m.Topic.Epoch, At: at.text(),
		Segments: len(m.Segments) + sum.Segments + m.inherited(), Created: name.Created,
	}
	inherited := &record.Archive{Topic: f.Topic, Messages: sum.Messages, Bytes: sum.Bytes}
	if f.End, err = s.forkEnd(ctx, m, at, inherited); err != nil {
		return nil, err
	}
	parent := *m.Topic
	parent.Name, parent.Forks = m.Name, append(slices.Clone(parent.Forks), f.Topic)
	fork := &Map{Name: name.Name, Topic: &record.Topic{
		ID: f.Topic, State: record.TopicOpen, Name: name.Name, Epoch: f.Epoch + 1, Config: parent.Config, Created: f.Created, Modified: f.Created,
		Start: parent.Start, Depth: f.Depth, AgeRaised: parent.AgeRaised,
	}}
	segments := s.firstSegments(fork, min(parent.Config.MinSegments, maxFirstSegments), m.Open)
	f.Last, f.First = idsOf(m.Open), idsOf(fork.Segments)
	slices.Sort(f.Last)
	ops := []meta.Op{s.putNew(f), s.putNew(name), s.putNew(fork.Topic), s.putNew(inherited), s.putAt(&parent, m.Version)}
	for _, older := range m.Lineage {
		copied := *older
		copied.Topic = f.Topic
		ops = append(ops, s.putNew(&copied))
	}
	if len(f.First) < parent.Config.MinSegments {
		ops = append(ops, s.putNew(s.newRequest(fork)))
	}
	return slices.Concat(ops, undropped, segments, s.firstWork(fork, f.Created)), nil
}

// noDrops is the condition that a topic's retention drops nothing from now on. That would change only heads and not the topic's
// record, and a fork would count the messages for ever.
func (s *Service) noDrops(ctx context.Context, m *Map) ([]meta.Op, error) {
	if m.Topic.Config.Retention == (Retention{}) && m.Topic.AgeRaised == 0 {
		return nil, nil
	}
	_, at, err := s.retained(ctx, m)
	return []meta.Op{meta.Check{Key: record.RetainedKey(m.ID()), If: at, Kind: meta.KindRetained}}, err
}

func idsOf(segs []*record.Segment) []queue.SegmentID {
	ids := make([]queue.SegmentID, len(segs))
	for i, seg := range segs {
		ids[i] = seg.ID
	}
	return ids
}

// forkEnd finds the cut of a fork. sum has all that is archived in the parent, and afterwards what lies before the cut.
func (s *Service) forkEnd(ctx context.Context, m *Map, at Start, sum *record.Archive) (record.Cut, error) {
	p, err := s.locate(ctx, m, "at", at)
	if err != nil {
		return record.Cut{}, err
	}
	if err := s.keepPrefixes(ctx, m, p, at.Kind == StartCut); err != nil {
		return record.Cut{}, err
	}
	err = p.each(ctx, func(ctx context.Context, one *point) (err error) {
		one.Bytes, err = s.bytesBelow(ctx, m, one.head, one.Offset, maxCounted)
		return err
	})
	if err != nil {
		return record.Cut{}, err
	}
	for _, one := range p.points {
		h := one.head
		if !one.archived {
			sum.Messages, sum.Bytes = sum.Messages+uint64(h.Next-h.Start), sum.Bytes+h.RetainedBytes()
		}
		sum.Subtract(uint64(h.Next-max(one.Offset, h.Start)), h.Bytes-one.Bytes)
		if one.guessed { // all of it, whatever its bytes are
			one.Mark = record.EndMark(h.Next)
		}
	}
	return p.cut()
}

// keepPrefixes leaves out the segments after one that the position does not have to its end, as a key would have a gap. Times may
// ask for that, by clocks that differ or late promotions. With strict it is an error. Heads stay guessed only where all of a segment is kept.
func (s *Service) keepPrefixes(ctx context.Context, m *Map, p *position, strict bool) error {
	partial := func(one *point) bool { return one.Offset < one.head.Next }
	if err := s.readHeads(ctx, m, p, partial); err != nil {
		return err
	}
	unfinished := make(map[queue.SegmentID]queue.SegmentID) // by segment: itself or an ancestor
	for _, one := range p.points {
		for _, id := range one.Predecessors {
			unfinished[one.ID] = cmp.Or(unfinished[one.ID], unfinished[id])
		}
		switch gap := unfinished[one.ID]; {
		case gap != "" && strict && one.Offset > one.head.Start:
			return queue.Invalid("at", nil, "has messages of segment %s, but not all of segment %s, which comes before it", one.ID, gap)
		case gap != "":
			one.Offset = 0
		case max(one.Offset, one.head.Start) < one.head.Next:
			unfinished[one.ID] = one.ID
		}
	}
	return s.readHeads(ctx, m, p, partial)
}

// inherited is the number of segments that a fork has of its ancestors.
func (m *Map) inherited() int {
	if f := m.Origin(); f != nil {
		return f.Segments
	}
	return 0
}
