package catalog

import (
	"context"

	"github.com/spillway-mq/spillway/internal/lib/lru"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Retained returns the counts of what the topic's retention has dropped; they are zero if it has dropped nothing. It
// costs one read.
func (s *Service) Retained(ctx context.Context, m *Map) (*record.Retained, error) {
	r, _, err := record.FetchRetained(ctx, s.meta, m.ID())
	return r, err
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
	if err != nil || !counts.DroppedByRetention() {
		return truncated, err
	}
	return h.Start, nil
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
	_, _ = s.meta.Apply(ctx, meta.Put{Record: &record.RetentionWork{Due: s.clock.Millis(), Topic: m.ID()}, Version: meta.NewVersion(s.ids)})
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

// Unbounded reports whether nothing limits how much the topic keeps. Retention of consumed messages is no limit while
// the topic has no subscriptions, except for the results of a job queue. A default TTL counts as a limit.
func (m *Map) Unbounded() bool {
	c, n := m.Topic.Config, len(m.Subscriptions)
	dropsConsumed := c.Retention.Consumed > 0 && (n > 0 || m.Topic.ServesLookups())
	return c.Compaction == "" && c.DefaultTTL == 0 && c.Retention.Age == 0 && c.Retention.Bytes == 0 && !dropsConsumed
}
