package topics

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// firstRetentionDelay is when a new topic without a retention age gets its first retention pass, unless the leader
// schedules one earlier.
const firstRetentionDelay = time.Hour

// RetentionWork returns an op that schedules a retention pass for a topic.
func (s *Service) RetentionWork(id queue.TopicID, due queue.Millis) meta.Op {
	return meta.Put{Record: &record.RetentionWork{Due: due, Topic: id}, Version: meta.NewVersion(s.ids)}
}

// compactionWork returns an op that schedules a compactor pass for a topic with key compaction or files. The compactor
// schedules later passes itself.
func (s *Service) compactionWork(m *catalog.Map, due queue.Millis) meta.Op {
	return meta.Put{Record: &record.Work{Due: due, Segment: m.Segments[0].ID, Topic: m.ID()}, Version: meta.NewVersion(s.ids)}
}

// FirstReadable returns the first offset of a segment, at or after from, whose message has not been dropped and is
// within the retention age. h is the visible head. With a retention age, it searches the pages after from.
func (s *Service) FirstReadable(ctx context.Context, m *catalog.Map, h *record.Head, from queue.Offset) (queue.Offset, error) {
	rest := *h
	rest.Start = max(h.Start, from)
	if m.Topic.Config.Retention.Age == 0 || rest.Start >= h.Next {
		return rest.Start, nil
	}
	offset, err := s.firstVisible(ctx, &rest, s.oldestReadable(m))
	return min(offset, h.Next), err
}

// oldestReadable returns the earliest visible time that is still within the topic's retention age.
func (s *Service) oldestReadable(m *catalog.Map) queue.Millis {
	return s.clock.Millis().Add(-m.Topic.Config.Retention.Age) + 1
}

// hasHadRetention reports whether a retention may have raised the starts of the topic's heads.
func (s *Service) hasHadRetention(ctx context.Context, m *catalog.Map) (bool, error) {
	switch t := m.Topic; {
	case t.Config.Retention != (record.Retention{}):
		return true, nil
	case t.Modified == t.Created:
		return false, nil
	}
	retained, err := s.catalog.Retained(ctx, m)
	return err == nil && retained.DroppedByRetention(), err
}

// readableCut is like resolveStart, but skips messages that were already dropped: a new reader has not missed those.
func (s *Service) readableCut(ctx context.Context, m *catalog.Map, start Start) (map[queue.SegmentID]queue.Offset, queue.Epoch, error) {
	if oldest := s.oldestReadable(m); m.Topic.Config.Retention.Age > 0 && start.Time < oldest {
		start = Start{Kind: StartTime, Time: oldest}
	}
	p, err := s.locate(ctx, m, "start", start)
	if err != nil {
		return nil, 0, err
	}
	for _, pt := range p.points {
		pt.Offset = max(pt.Offset, min(m.Topic.Start.At(pt.ID, pt.Epoch).Offset, pt.head.Next))
	}
	if err := s.readHeads(ctx, m, p, func(pt *point) bool { return pt.Offset < pt.head.Next }); err != nil {
		return nil, 0, err
	}
	for _, pt := range p.points {
		pt.Offset = max(pt.Offset, pt.head.Start)
	}
	cut, err := p.cut()
	return cut.Offsets(), cut.Behind, err
}
