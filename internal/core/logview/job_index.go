package logview

import (
	"context"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// OffsetOf is the method of segment.Log, but first looks in a cached head. A wait is often woken before a record has its offsets.
func (s *Reader) OffsetOf(ctx context.Context, index *record.JobIndex, job record.IndexedJob) (_ queue.Offset, found bool, _ error) {
	if !index.Located && s.RecentHead != nil {
		if head := s.RecentHead(job.Ref.Segment); head != nil {
			offset := head.TailFirst
			for i := range head.Tail {
				if job.Ref.Matches(&head.Tail[i]) {
					return offset + queue.Offset(job.Index), true, nil
				}
				offset += queue.Offset(head.Tail[i].Count)
			}
		}
	}
	return s.Log.OffsetOf(ctx, index, job)
}
