package topics

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A burst is measured in the deliveries of a span of time. The smallest must cover the time between two claims, or the
// limit could not be reached.
const (
	defaultBurstSpan = time.Second
	minBurstSpan     = 10 * time.Millisecond
)

// normalizeRateLimit validates a limit and fills in its defaults.
func normalizeRateLimit(field string, l *record.RateLimit) error {
	if *l == (record.RateLimit{}) {
		return nil
	}
	l.Period = cmp.Or(l.Period, time.Second).Round(time.Millisecond)
	if err := cmp.Or(
		queue.Whole(field+".deliveries", l.Deliveries, 1, queue.MaxRateDeliveries),
		queue.Within(field+".period", l.Period, queue.MinRatePeriod, queue.MaxRatePeriod),
	); err != nil {
		return err
	}
	deliveriesIn := func(span time.Duration) int { return int((time.Duration(l.Deliveries)*span + l.Period - 1) / l.Period) }
	l.Burst = cmp.Or(l.Burst, min(l.Deliveries, deliveriesIn(defaultBurstSpan)))
	if least := deliveriesIn(minBurstSpan); l.Burst > 0 && l.Burst < least {
		return queue.Invalid(field+".burst", least,
			"must be at least %d, the deliveries of %s: with a smaller burst, consumers could not reach the rate", least, minBurstSpan)
	}
	return queue.Whole(field+".burst", l.Burst, 1, queue.MaxRateDeliveries)
}

// trackKeys makes an unordered subscription track keys permanently once it has a rate limit per key, or an update has added or
// removed its MaxInFlightPerKey. old is nil for a new subscription.
func (s *Service) trackKeys(c, old *SubscriptionConfig) {
	needed := c.RateLimitPerKey.IsSet() || old != nil && old.TracksKeys() != c.TracksKeys()
	switch {
	case !needed, c.Ordering == record.OrderingKey, c.ChainsFrom != 0:
	case old == nil, old.TracksKeys():
		c.ChainsFrom = record.ChainsFromCreation
	case s.waitForCaches: // a process with the old settings would not find the messages in chains
		c.ChainsFrom = s.clock.Millis().Add(2*catalog.CacheTTL + time.Second)
	default:
		c.ChainsFrom = s.clock.Millis().Add(time.Second)
	}
}

// ApplyRateLimits returns when all processes obey the limits that a patch has set. A repeated request completes one that
// has failed here.
func (s *Service) ApplyRateLimits(ctx context.Context, m *catalog.Map, sub *record.Subscription, patch *wire.SubscriptionConfig) error {
	defer s.changed(m, sub) // a trigger may be waiting for a token of the old limit
	if err := s.propagate(ctx, m); err != nil || patch.RateLimitPerKey == nil || !sub.TracksKeys() {
		return err
	}
	view, _, err := m.ViewFor(ctx, sub)
	for i := 0; err == nil && i < len(view.Segments); i++ {
		err = s.makeLeavesDue(ctx, sub.ID, view.Segments[i].ID)
	}
	return queue.Unsure(err, true)
}

// makeLeavesDue has claims visit all waiting leaves of a cursor again, because keys are indexed by their next token under
// the old limit. An index entry that is too early is harmless.
func (s *Service) makeLeavesDue(ctx context.Context, sub queue.SubscriptionID, seg queue.SegmentID) error {
	now := s.clock.Millis()
	q := record.LeavesDue(sub, seg)
	q.From, q.IncludeDamaged = (&record.LeafDue{At: now.Add(time.Second)}).Key().SK, true
	var ops []meta.Op
	seen := make(map[string]bool)
	for due, err := range meta.Records[*record.LeafDue](ctx, s.meta, q) {
		if err != nil {
			return err
		}
		if !seen[due.Leaf] {
			seen[due.Leaf] = true
			earlier := &record.LeafDue{Subscription: sub, Segment: seg, At: now, Leaf: due.Leaf}
			ops = append(ops, meta.Put{Record: earlier, Version: meta.NewVersion(s.ids)})
		}
	}
	for chunk := range slices.Chunk(ops, meta.MaxTransactOps) {
		if _, err := s.meta.Transact(ctx, chunk); err != nil {
			return err
		}
	}
	return nil
}
