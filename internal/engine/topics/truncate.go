package topics

import (
	"context"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Truncate drops the messages before a position, in one transaction: it raises the topic's start, and the compactor frees what no
// fork needs (docs/internals/decisions/0037). Where the position is below the start, that stays. A message stands for the cut of its segment
// alone. When it returns, no process begins to read a dropped message.
//
// Errors: NotFound with CodeTopicNotFound; Invalid (field "before"), also for a link; the store's.
func (s *Service) Truncate(ctx context.Context, name string, before Start) (Status, error) {
	if id := before.Message; before.Kind == StartMessage {
		before = Start{Kind: StartCut, Cut: map[queue.SegmentID]queue.Offset{id.Segment: id.Offset}}
	}
	var m *Map
	err := s.commit(ctx, "truncate topic", name, func() (_ []meta.Op, err error) {
		if m, err = s.own(ctx, "truncate topic", name); err != nil {
			return nil, err
		}
		ops, _, err := s.planTruncation(ctx, m, before, false)
		return ops, err
	})
	if err != nil {
		return Status{}, err
	}
	if err := s.publish(ctx, m); err != nil {
		return Status{}, err
	}
	return s.statusAfter(ctx, name, m.ID())
}

// planTruncation also counts the stored messages that go. With delayed, so do all that wait.
func (s *Service) planTruncation(ctx context.Context, m *Map, before Start, delayed bool) ([]meta.Op, uint64, error) {
	// Read before the heads, and changed only if they still are so: retention counts in the same records.
	kept, keptAt, err := s.retained(ctx, m)
	if err != nil {
		return nil, 0, err
	}
	name := m.Name
	m, sum, sumAt, err := s.withSums(ctx, m)
	if err != nil {
		return nil, 0, err
	}
	if m.Name != name {
		return nil, 0, errTorn
	}
	p, err := s.locate(ctx, m, "before", before)
	if err != nil {
		return nil, 0, err
	}
	if err := s.markStart(ctx, m, p); err != nil {
		return nil, 0, err
	}
	var dropped record.Dropped
	if p.before > 0 {
		dropped.Messages, dropped.Bytes, sum.Messages, sum.Bytes = sum.Messages, sum.Bytes, 0, 0
	}
	for _, one := range p.points {
		if one.guessed {
			continue
		}
		messages, bytes := uint64(one.Offset-one.head.Start), one.Bytes-one.head.Dropped
		if dropped.Messages, dropped.Bytes = dropped.Messages+messages, dropped.Bytes+bytes; one.archived {
			sum.Subtract(messages, bytes)
		}
	}
	if dropped.Messages == 0 && m.Topic.Start.Behind >= p.before && !delayed {
		return nil, 0, nil
	}
	now := s.clock.Millis()
	topic := m.Topic.Revised(now)
	if delayed {
		topic.Purges, topic.PurgingUntil = topic.Purges+1, 0
	}
	if topic.Start, err = p.cut(); err != nil {
		return nil, 0, err
	}
	sums := meta.Op(meta.Put{Record: &sum, If: sumAt, Version: meta.NewVersion(s.ids)})
	if m.HasAllSegments() {
		sums = meta.Check{Key: sum.Key(), If: sumAt, Kind: sum.Kind()}
	}
	counted := kept.With(record.DropTruncated, dropped, now)
	ops := []meta.Op{
		s.putAt(topic, m.Version), sums, meta.Put{Record: &counted, If: keptAt, Version: meta.NewVersion(s.ids)}, s.retentionWork(m.ID(), now),
	}
	return append(ops, m.WakeAncestors(now, s.ids)...), dropped.Messages, nil
}

// markStart raises a position to the topic's start, and counts the bytes before it. Heads stay guessed where nothing changes.
func (s *Service) markStart(ctx context.Context, m *Map, p *position) error {
	start := func(one *point) record.Mark { return m.Topic.Start.At(one.ID, one.Epoch) }
	if err := s.readHeads(ctx, m, p, func(one *point) bool { return one.Offset > start(one).Offset }); err != nil {
		return err
	}
	return p.each(ctx, func(ctx context.Context, one *point) (err error) {
		if one.guessed {
			one.Mark = start(one)
			one.Offset = min(one.Offset, one.head.Next)
			return nil
		}
		one.Offset = max(one.Offset, one.head.Start)
		one.Bytes, err = s.bytesBelow(ctx, m, one.head, one.Offset, 0)
		return err
	})
}
