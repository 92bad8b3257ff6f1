package delay

import (
	"context"
	"time"
)

const (
	// purgeRest is when a promotion that has met a purge looks again.
	purgeRest = time.Second
	// maxPurgeCount bounds how many delayed messages a purge counts, because each is read from the index.
	maxPurgeCount = 10_000
)

// Purge drops all messages of a topic, stored and delayed, in one transaction, and counts them. Promotion removes the entries
// later (docs/decisions/0040).
//
// Errors: as topics.Service.Truncate.
func (s *Service) Purge(ctx context.Context, name string) (uint64, error) {
	m, waiting, err := s.Topics.BeginPurge(ctx, name)
	delayed := 0
	if err == nil && waiting {
		delayed, _, err = s.count(ctx, m, maxPurgeCount)
	}
	if err != nil {
		return 0, err
	}
	stored, err := s.Topics.Purge(ctx, m, waiting)
	if err != nil {
		return 0, err
	}
	return stored + uint64(delayed), nil // #nosec G115 -- a count
}
