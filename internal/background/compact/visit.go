package compact

import (
	"context"
	"errors"
	"log/slog"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TopicState is what the leader has just read of a topic.
type TopicState struct {
	*topics.Status
	// OldestUnfinished is when the oldest message that some subscription has not finished became visible, or 0 if there is none.
	OldestUnfinished queue.Millis
	// ChangedUntil is the time before which a read of the topic may miss a write, or 0.
	ChangedUntil queue.Millis
}

// Visit tells the compactor of a topic that is active, has unfinished messages, or has been reached by the repair scan. It
// makes store calls only to bring the topic's retention pass forward. It returns when the topic needs another visit, or 0.
func (s *Service) Visit(ctx context.Context, st TopicState) (next queue.Millis, _ error) {
	next, err := s.visitRetention(ctx, st)
	return queue.Earlier(next, s.visitRepack(st)), errors.Join(err, s.visitDeadLetters(ctx, st))
}

// touch makes a topic active before the compactor changes what it stores, so that the overview reads it again and it is
// repacked even after a restart. Where calls are paid, neither needs that. A failure must not keep space from being freed, and
// is left to the repair scan.
func (s *Service) touch(ctx context.Context, id queue.TopicID) {
	if s.PaidCalls || id == "" {
		return
	}
	s.requestRepack(id)
	if err := s.Activity.Touch(ctx, id); err != nil {
		s.Logger.LogAttrs(ctx, slog.LevelDebug, "the activity index misses a change by the compactor",
			slog.String("topic_id", string(id)), slog.Any("error", err))
	}
}
