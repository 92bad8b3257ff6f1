package topics

import (
	"context"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// left is the number of messages of a topic that keeps the newest of each key: those that the last pass of the compactor has left, and
// those that are new since. total counts the dropped ones, too. One read.
func (s *Service) left(ctx context.Context, m *Map, heads []*record.Head, total, archived uint64) (uint64, error) {
	if m.Topic.Config.Compaction != record.LatestPerKey {
		return total, nil
	}
	point, _, err := meta.Fetch[*record.CleanerCheckpoint](ctx, s.meta, record.CleanerKey(m.ID()))
	if queue.Is(err, queue.KindNotFound) {
		return total, nil
	}
	if err != nil {
		return 0, err
	}
	n := point.Kept
	if m.Origin() != nil {
		n += archived // no pass goes through what is inherited
	}
	for i, h := range heads {
		n += uint64(h.Next - min(h.Next, max(h.Start, point.Mark(m.Segments[i]).Clean)))
	}
	return min(n, total), nil
}

// compactionWork has the compactor look at a topic that keeps the newest message of each key, or has files. After that it decides
// itself when to look again.
func (s *Service) compactionWork(m *Map, due queue.Millis) meta.Op {
	return meta.Put{Record: &record.Work{Due: due, Segment: m.Segments[0].ID, Topic: m.ID()}, Version: meta.NewVersion(s.ids)}
}
