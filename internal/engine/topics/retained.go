package topics

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Retained is what the retention of a topic has dropped, empty if that was nothing. One read.
func (s *Service) Retained(ctx context.Context, m *Map) (*record.Retained, error) {
	r, _, err := s.retained(ctx, m)
	return r, err
}

// retained also gives the condition that it has not changed.
func (s *Service) retained(ctx context.Context, m *Map) (*record.Retained, meta.Condition, error) {
	r, version, err := meta.Fetch[*record.Retained](ctx, s.meta, record.RetainedKey(m.ID()))
	if queue.Is(err, queue.KindNotFound) {
		return &record.Retained{Topic: m.ID()}, meta.Absent(), nil
	}
	return r, meta.At(version), err
}

// firstVisit is when the retention of a new topic is looked at if no message has asked for it before.
const firstVisit = time.Hour

// retentionWork makes the compactor look at a topic's retention.
func (s *Service) retentionWork(id queue.TopicID, due queue.Millis) meta.Op {
	return meta.Put{Record: &record.RetentionWork{Due: due, Topic: id}, Version: meta.NewVersion(s.ids)}
}

// overfull reports whether one segment alone holds a tenth more than its topic should.
func overfull(m *Map, head *record.Head) bool {
	most := m.Topic.Config.Retention.Bytes
	return most > 0 && m.VisibleHead(head).RetainedBytes() > uint64(most+most/10)
}

// refilled reports whether a commit whose first message is at first ended a time without messages in its segment. The compactor seldom
// looks at a topic that has none.
func refilled(m *Map, head *record.Head, first queue.Offset) bool {
	r := m.Topic.Config.Retention
	return (r.Bytes > 0 || r.Consumed > 0) && m.VisibleHead(head).Start == first
}

// alertRetention has the compactor look at the topic in its next run. It writes at most once in a while for each topic. Errors are
// ignored, because the next commit asks again.
func (s *Service) alertRetention(ctx context.Context, m *Map) {
	if !s.full.due(m.ID(), s.clock(), false) {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), alertTimeout)
	defer cancel()
	_, _ = s.meta.Apply(ctx, s.retentionWork(m.ID(), s.clock.Millis()))
}
