package topics

import (
	"context"
	"fmt"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/amount"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// max_latency is advisory data, and therefore not part of SubscriptionConfig.

// parseMaxLatency validates a max_latency in seconds. The result is 0, for the default, if seconds is nil or 0.
func parseMaxLatency(seconds *float64) (time.Duration, error) {
	if seconds == nil || *seconds == 0 {
		return 0, nil
	}
	d := amount.FromSeconds(*seconds).Round(time.Millisecond)
	return d, queue.Within("max_latency", d, queue.MinMaxLatency, queue.MaxMaxLatency)
}

// StorableMaxLatency validates a max_latency in seconds, and checks that the format level allows the setting. The result is 0,
// for the default, if seconds is nil or 0.
func (s *Service) StorableMaxLatency(ctx context.Context, seconds *float64) (time.Duration, error) {
	d, err := parseMaxLatency(seconds)
	if err != nil || d == 0 {
		return 0, err
	}
	return d, s.requireAdvisoryLevel(ctx, "max_latency")
}

// recordStarted keeps a change of settings from restarting the age of the subscription's messages. A seek restarts it.
func (s *Service) recordStarted(ctx context.Context, old, next *record.Subscription) error {
	switch moved := next.ID != old.ID; {
	case moved && old.RecordsStarted():
		next.SetStarted(record.FormatAdvisory, next.Modified)
	case moved, old.RecordsStarted():
	case next.Advisory != record.Advisory{}: // which proves the level, even if the cache has not seen it yet
		next.SetStarted(record.FormatAdvisory, old.Started())
	default:
		// A level that is out of date is too low, and only restarts the age as that level always did.
		level, err := s.formatLevel.Get(ctx, s.meta, s.clock())
		if err != nil {
			return err
		}
		next.SetStarted(level, old.Started())
	}
	return nil
}

// requireAdvisoryLevel rejects a setting that is stored as advisory data if the format level does not allow that.
func (s *Service) requireAdvisoryLevel(ctx context.Context, field string) error {
	level, err := record.ReadFormatLevel(ctx, s.meta)
	if err == nil && level < record.FormatAdvisory {
		err = queue.Invalid(field, nil, "needs format level %d, but the storage is at level %d; see: spillway help format-level",
			record.FormatAdvisory, level)
	}
	return err
}

// maxLatencyDifferences compares an existing subscription with a requested one. A request that declares no max_latency
// matches any, so that an operator can declare one for a subscription that an application creates at every start.
func maxLatencyDifferences(have, want *record.Subscription) []string {
	stored, _ := have.MaxLatency()
	if requested, declared := want.MaxLatency(); declared && requested != stored {
		return []string{fmt.Sprintf("max_latency: %s, not %s", queue.Plain(stored.Seconds()), queue.Plain(requested.Seconds()))}
	}
	return nil
}
