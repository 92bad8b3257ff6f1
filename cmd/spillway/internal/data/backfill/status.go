package backfill

import (
	"context"

	"github.com/spillway-mq/spillway/internal/features/jobqueue"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// Status is the progress of a backfill, as the server reports it.
type Status struct{ wire.JobQueueStatus }

// Finished returns the number of jobs that have an outcome.
func (s *Status) Finished() uint64 { return s.Succeeded + s.DeadLettered + s.Cancelled + s.Removed }

// Skipped returns the number of jobs that neither have succeeded nor failed, once the backfill has ended.
func (s *Status) Skipped() uint64 { return s.NotSent + s.Cancelled + s.Removed }

// HasEnded reports whether the end was announced.
func (s *Status) HasEnded() bool { return s.EndedAt != 0 }

func (s *Status) topicOf(c jobqueue.Companion) string {
	return **c.Setting(&wire.SubscriptionConfig{ResultTopic: &s.ResultTopic, DeadLetterTopic: &s.DeadLetterTopic, CompletionTopic: &s.CompletionTopic})
}

// Status reads the current status.
func (b *Backfill) Status(ctx context.Context) (*Status, error) {
	s, err := b.client.GetJobQueue(ctx, b.Name)
	switch {
	case err != nil:
		return nil, err
	case s.CreatedAt != b.topic.CreatedAt:
		return nil, b.errReplaced()
	}
	return &Status{*s}, nil
}

// CheckAnnouncement returns an error if the completion topic keeps a cancelled backfill from ending.
func (s *Status) CheckAnnouncement() error {
	for i := range s.Problems {
		if p := &s.Problems[i]; s.State == wire.JobQueueCancelling && p.Code == wire.ProblemCompletionTopicUnusable {
			return conflictf("backfill %s was cancelled, but cannot announce its end in topic %s. %s %s", s.Name, s.CompletionTopic, p.Cause, p.Action)
		}
	}
	return nil
}
