package topics

import (
	"context"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// recordStarted keeps a change of settings from restarting the age of the subscription's messages. A seek restarts it.
func (s *Service) recordStarted(ctx context.Context, old, next *record.Subscription) error {
	switch moved := next.ID != old.ID; {
	case moved && old.RecordsStarted():
		next.SetStarted(record.FormatAdvisory, next.Modified)
	case moved, old.RecordsStarted():
	case !next.Advisory.IsZero(), next.AdvisorySettings != record.AdvisorySettings{}: // which proves the level, even if the gate has not seen it yet
		next.SetStarted(record.FormatAdvisory, old.Started())
	default:
		// A level that is out of date is too low, and only restarts the age as that level always did.
		if allowed, err := s.format.AllowsCached(ctx, record.FormatAdvisory); err != nil || !allowed {
			return err
		}
		next.SetStarted(record.FormatAdvisory, old.Started())
	}
	return nil
}
