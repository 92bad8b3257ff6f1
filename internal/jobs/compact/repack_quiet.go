package compact

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// unchangedTopics returns the records of those topics whose segments need no repacking. It reads the topics and their
// heads in batches, and updates the lists of segments in state. It leaves out what it cannot read, so that repackTopic
// reports the error for the right topic.
func (s *Service) unchangedTopics(ctx context.Context, ids []queue.TopicID, state repackState, p *pacer) map[queue.TopicID]*record.Topic {
	items, err := meta.GetEach(ctx, s.Meta, ids, record.TopicKey)
	if err != nil {
		return nil
	}
	unchanged := make(map[queue.TopicID]*record.Topic)
	var segments []queue.SegmentID
	var owners []*record.Topic
	for _, item := range items {
		topic, ok := item.Record.(*record.Topic)
		if !ok || topic.State == record.TopicDeleting || len(topic.Forks) > 0 {
			continue
		}
		known := state[topic.ID]
		if known.epoch != topic.Epoch {
			s.pace(ctx, p)
			all, _, err := s.segmentsOf(ctx, topic.ID)
			if err != nil {
				continue
			}
			known.epoch, known.segments = topic.Epoch, nil
			for _, seg := range all {
				known.segments = append(known.segments, seg.ID)
			}
			state[topic.ID] = known
		}
		unchanged[topic.ID] = topic
		for _, id := range known.segments {
			segments = append(segments, id)
			owners = append(owners, topic)
		}
	}
	heads, err := meta.GetEach(ctx, s.Meta, segments, record.HeadKey)
	if err != nil {
		return nil
	}
	for i, topic := range owners {
		if head, ok := heads[i].Record.(*record.Head); ok && head.Next > 0 {
			checked := state[topic.ID].progress[head.Segment]
			if checked.next != head.Next || !slices.Equal(checked.readable, readableRangesOf(topic, nil, head)) {
				delete(unchanged, topic.ID)
			}
		}
	}
	return unchanged
}
