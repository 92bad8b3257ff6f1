package delay

import (
	"context"
	"time"
)

const (
	// purgeRetryDelay is how long after finding a purge in progress a promotion is due again.
	purgeRetryDelay = time.Second
	// maxPurgeCount bounds how many delayed messages a purge counts, because each is read from the index.
	maxPurgeCount = 10_000
)

// Purge drops all messages of a topic, appended and delayed, in one transaction, and counts them. more has the same
// meaning as in Count. Promotion removes the purged entries later (docs/internals/decisions/0040).
//
// Errors: as for topics.Service.Truncate.
func (s *Service) Purge(ctx context.Context, name string) (n uint64, more bool, _ error) {
	m, waiting, err := s.Topics.BeginPurge(ctx, name)
	delayed := 0
	if err == nil && waiting {
		delayed, more, err = s.count(ctx, m, maxPurgeCount)
	}
	if err != nil {
		return 0, false, err
	}
	stored, err := s.Topics.CommitPurge(ctx, m, waiting)
	if err != nil {
		return 0, false, err
	}
	return stored + uint64(delayed), more, nil
}
