package jobqueue

import (
	"context"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// RetryOf returns the backfill that retries the failures of q's last round, or nil if there is none in the caller's scope. It makes
// no store call unless a retry was begun.
func (s *Service) RetryOf(ctx context.Context, q Queue) (*Queue, error) {
	name := q.Topic.Config.Attributes[record.BackfillRetriedAs]
	isName := queue.ValidateTopicName("retry", name) == nil
	if !q.Mark.Backfill || q.Workers == nil || q.Workers.Round.Announced == 0 || !isName || !catalog.ScopeOf(ctx).Covers(name) {
		return nil, nil
	}
	retry, err := s.Read(ctx, name)
	switch {
	case queue.Is(err, queue.KindNotFound), queue.CodeOf(err) == queue.CodeNotJobQueue:
		return nil, nil
	case err != nil || retry.Via != "" || retry.Mark.RetryOfID != q.Mark.ID:
		return nil, err
	case q.Workers.Round.Number > 1 && retry.Topic.Created < q.Workers.Round.Announced: // it has the failures from before a seek
		return nil, nil
	}
	return &retry, nil
}

// HasTakenOver reports whether a retry has all failures of its source as jobs, and has given up none of them. The source's dead
// letters are then no longer the latest outcomes.
func (q Queue) HasTakenOver() bool {
	if q.Workers == nil || q.Topic.State != record.TopicSealed || q.hasAttribute(record.BackfillCancelled) {
		return false
	}
	totals := q.Workers.Round.Totals
	return q.Workers.Round.Announced == 0 || totals.Succeeded+totals.DeadLettered >= q.Mark.Jobs
}
