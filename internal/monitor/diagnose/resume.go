package diagnose

import (
	"context"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// topicResumed returns the latest time at which the topic may have been resumed, after which its consumers need time to claim.
// Other changes, such as a longer retention, do not excuse a missing consumer.
func (d diagnosis) topicResumed() queue.Millis {
	if d.resumesRecorded {
		return d.unlessFuture(d.Topic.Resumed())
	}
	return d.unlessFuture(d.Topic.Modified)
}

// recordsResumes reports whether the format level lets topics record their resumes. It reads the level only if the topic has
// changed while a message was waiting, because the result makes no difference otherwise.
func (s *Service) recordsResumes(ctx context.Context, f *Facts) bool {
	if f.ClaimableSince == 0 || f.Topic.Modified <= max(f.ClaimableSince, f.LastClaim) || f.Now.Sub(f.ClaimableSince) < IdleAfter {
		return false
	}
	allowed, err := s.Format.AllowsCached(ctx, record.FormatAdvisory)
	return err == nil && allowed
}
