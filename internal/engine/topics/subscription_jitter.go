package topics

import (
	"context"
	"fmt"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// backoff_jitter is advisory data, like max_latency. A program that ignores it applies the whole backoff.

// validateBackoffJitter accepts nil, and fractions from 0 to 1.
func validateBackoffJitter(jitter *float64) error {
	if jitter == nil || *jitter >= 0 && *jitter <= 1 {
		return nil
	}
	return queue.Invalid("backoff_jitter", 1, "must be a fraction from 0 to 1")
}

// storableBackoffJitter validates a backoff_jitter, and checks that the format level allows it. The result is 0 for nil.
func (s *Service) storableBackoffJitter(ctx context.Context, jitter *float64) (float64, error) {
	if err := validateBackoffJitter(jitter); err != nil || jitter == nil || *jitter == 0 {
		return 0, err
	}
	return *jitter, s.requireAdvisoryLevel(ctx, "backoff_jitter")
}

// backoffJitterDifferences is like maxLatencyDifferences: a request without jitter matches a subscription with any.
func backoffJitterDifferences(have, want *record.Subscription) []string {
	if stored, requested := have.BackoffJitter(), want.BackoffJitter(); requested != 0 && requested != stored {
		return []string{fmt.Sprintf("backoff_jitter: %s, not %s", queue.Plain(stored), queue.Plain(requested))}
	}
	return nil
}
