package topics

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/lru"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Retained returns the counts of what the topic's retention has dropped; they are zero if it has dropped nothing. It
// costs one read.
func (s *Service) Retained(ctx context.Context, m *Map) (*record.Retained, error) {
	r, _, err := s.readRetained(ctx, m)
	return r, err
}

// readRetained is like Retained, and also returns the condition that the record is unchanged.
func (s *Service) readRetained(ctx context.Context, m *Map) (*record.Retained, meta.Condition, error) {
	r, version, err := meta.Fetch[*record.Retained](ctx, s.meta, record.RetainedKey(m.ID()))
	if queue.Is(err, queue.KindNotFound) {
		return &record.Retained{Topic: m.ID()}, meta.Absent(), nil
	}
	return r, meta.At(version), err
}

// firstRetentionDelay is when a new topic without a retention age gets its first retention pass, unless the leader
// schedules one earlier.
const firstRetentionDelay = time.Hour

// retentionWork returns an op that schedules a retention pass for a topic.
func (s *Service) retentionWork(id queue.TopicID, due queue.Millis) meta.Op {
	return meta.Put{Record: &record.RetentionWork{Due: due, Topic: id}, Version: meta.NewVersion(s.ids)}
}

// overSizeLimit reports whether one segment alone exceeds the topic's size limit by more than a tenth.
func overSizeLimit(m *Map, head *record.Head) bool {
	limit := m.Topic.Config.Retention.Bytes
	return limit > 0 && m.VisibleHead(head).RetainedBytes() > uint64(limit+limit/10)
}

// requestRetention schedules a retention pass for the compactor's next run. Its writes are rate-limited per topic.
// Errors are ignored, because the next commit asks again.
func (s *Service) requestRetention(ctx context.Context, m *Map) {
	if !s.retentionLimiter.allow(m.ID(), s.clock(), requestInterval) {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), requestTimeout)
	defer cancel()
	_, _ = s.meta.Apply(ctx, s.retentionWork(m.ID(), s.clock.Millis()))
}

// compactionWork returns an op that schedules a compactor pass for a topic with key compaction or files. The compactor
// schedules later passes itself.
func (s *Service) compactionWork(m *Map, due queue.Millis) meta.Op {
	return meta.Put{Record: &record.Work{Due: due, Segment: m.Segments[0].ID, Topic: m.ID()}, Version: meta.NewVersion(s.ids)}
}

// RetainedFunc reads what a topic's retention has dropped, as Service.Retained does.
type RetainedFunc func(context.Context, *Map) (*record.Retained, error)

// DroppedBelow returns the offset below which truncation, a purge or retention has dropped the messages of a segment,
// for a reader at offset from. h is the visible head.
//
// A head's start also advances over messages whose TTL has expired, which is not a loss. The head does not record why
// it advanced, so its start counts only if the topic's retention has ever dropped a message. Checking that costs one
// read, and only if the start is past from.
func (m *Map) DroppedBelow(ctx context.Context, h *record.Head, from queue.Offset, retained RetainedFunc) (queue.Offset, error) {
	truncated := min(m.Topic.Start.At(h.Segment, h.Epoch).Offset, h.Next)
	if h.Start <= max(from, truncated) {
		return truncated, nil
	}
	counts, err := retained(ctx, m)
	if err != nil || !droppedByRetention(counts) {
		return truncated, err
	}
	return h.Start, nil
}

func droppedByRetention(r *record.Retained) bool {
	return r.Dropped[record.DropAge].Messages+r.Dropped[record.DropBytes].Messages+r.Dropped[record.DropConsumed].Messages > 0
}

// FirstReadable returns the first offset of a segment, at or after from, whose message has not been dropped and is
// within the retention age. h is the visible head. With a retention age, it searches the pages after from.
func (s *Service) FirstReadable(ctx context.Context, m *Map, h *record.Head, from queue.Offset) (queue.Offset, error) {
	rest := *h
	rest.Start = max(h.Start, from)
	if m.Topic.Config.Retention.Age == 0 || rest.Start >= h.Next {
		return rest.Start, nil
	}
	offset, err := s.firstVisible(ctx, &rest, s.oldestReadable(m))
	return min(offset, h.Next), err
}

// oldestReadable returns the earliest visible time that is still within the topic's retention age.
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
	retained, err := s.Retained(ctx, m)
	return err == nil && droppedByRetention(retained), err
}

// readableCut is like resolveStart, but skips messages that were already dropped: a new reader has not missed those.
func (s *Service) readableCut(ctx context.Context, m *Map, start Start) (map[queue.SegmentID]queue.Offset, queue.Epoch, error) {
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

// segmentOwners maps segments to their topics, for topics whose config the compactor needs. The work records of those
// segments then name the topic. Losing an entry only means that a work record lacks the topic.
type segmentOwners struct {
	lru.Cache[queue.SegmentID, segmentOwner]
}

type segmentOwner struct {
	topic      queue.TopicID
	shortLived bool
}

func newSegmentOwners() segmentOwners {
	return segmentOwners{lru.New[queue.SegmentID, segmentOwner](lru.FleetSize)}
}

func (o segmentOwners) update(m *Map) {
	named := m.Topic.Config.AffectsCompactor()
	if !named && o.Len() == 0 {
		return
	}
	for _, seg := range m.Segments {
		if named {
			o.Add(seg.ID, segmentOwner{m.ID(), m.Topic.ShortLived()})
		} else {
			o.Remove(seg.ID)
		}
	}
}

// TopicOf returns the topic that a segment's work records should name, or "" for none. It makes no store call.
func (s *Service) TopicOf(id queue.SegmentID) queue.TopicID {
	owner, _ := s.owners.Get(id)
	return owner.topic
}

// ShortLived reports whether a segment is known to belong to a short-lived topic (record.Topic.ShortLived). It makes no
// store call.
func (s *Service) ShortLived(id queue.SegmentID) bool {
	owner, _ := s.owners.Get(id)
	return owner.shortLived
}
