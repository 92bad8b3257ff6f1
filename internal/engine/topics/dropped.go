package topics

import (
	"context"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// RetainedFunc reads what a topic's retention has dropped, as Service.Retained does.
type RetainedFunc func(context.Context, *Map) (*record.Retained, error)

// DroppedBelow returns the offset below which truncation, a purge or retention has dropped the messages of a segment, for a reader
// at offset from. h is the head as m sees it.
//
// A head's start also moves over messages whose time to live is over, which is no loss. The head does not say why it has moved,
// so it counts only if the topic's retention has dropped any message. That costs one read, and only if the start is past from.
func (m *Map) DroppedBelow(ctx context.Context, h *record.Head, from queue.Offset, retained RetainedFunc) (queue.Offset, error) {
	truncated := min(m.Topic.Start.At(h.Segment, h.Epoch).Offset, h.Next)
	if h.Start <= max(from, truncated) {
		return truncated, nil
	}
	kept, err := retained(ctx, m)
	if err != nil || !droppedByRetention(kept) {
		return truncated, err
	}
	return h.Start, nil
}

func droppedByRetention(kept *record.Retained) bool {
	return kept.Dropped[record.DropAge].Messages+kept.Dropped[record.DropBytes].Messages+kept.Dropped[record.DropConsumed].Messages > 0
}

// FirstReadable returns the first offset of a segment, at or after from, that was not dropped and is not too old by the clock. h is
// the head as m sees it. With a retention age, it searches the pages after from.
func (s *Service) FirstReadable(ctx context.Context, m *Map, h *record.Head, from queue.Offset) (queue.Offset, error) {
	rest := *h
	if rest.Start = max(h.Start, from); m.Topic.Config.Retention.Age == 0 || rest.Start >= h.Next {
		return rest.Start, nil
	}
	offset, err := s.firstVisible(ctx, &rest, s.oldestReadable(m))
	return min(offset, h.Next), err
}

// oldestReadable is the earliest visible time that the topic's retention age keeps now.
func (s *Service) oldestReadable(m *Map) queue.Millis {
	return s.clock.Millis().Add(-m.Topic.Config.Retention.Age) + 1
}

// hasHadRetention reports whether a retention may have raised the starts of the topic's heads.
func (s *Service) hasHadRetention(ctx context.Context, m *Map) (bool, error) {
	switch t := m.Topic; {
	case t.Config.Retention != (record.Retention{}):
		return true, nil
	case t.Modified == t.Created:
		return false, nil
	}
	kept, err := s.Retained(ctx, m)
	return err == nil && droppedByRetention(kept), err
}

// readableCut is cut, moved past the messages that were dropped already: a new reader has not missed those.
func (s *Service) readableCut(ctx context.Context, m *Map, start Start) (map[queue.SegmentID]queue.Offset, queue.Epoch, error) {
	if oldest := s.oldestReadable(m); m.Topic.Config.Retention.Age > 0 && start.Time < oldest {
		start = Start{Kind: StartTime, Time: oldest}
	}
	p, err := s.locate(ctx, m, "start", start)
	if err != nil {
		return nil, 0, err
	}
	for _, one := range p.points {
		one.Offset = max(one.Offset, min(m.Topic.Start.At(one.ID, one.Epoch).Offset, one.head.Next))
	}
	if err := s.readHeads(ctx, m, p, func(one *point) bool { return one.Offset < one.head.Next }); err != nil {
		return nil, 0, err
	}
	for _, one := range p.points {
		one.Offset = max(one.Offset, one.head.Start)
	}
	cut, err := p.cut()
	return cut.Offsets(), cut.Behind, err
}
