package catalog

import (
	"context"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// UpdateAdvisory changes the advisory section of a subscription by compare-and-swap. That is not a change of its settings,
// so Modified stays the same. change may be called more than once.
//
// Errors: NotFound with CodeSubscriptionNotFound, also if another subscription has taken the name; those of change; store
// errors.
func (s *Service) UpdateAdvisory(
	ctx context.Context, m *Map, sub *record.Subscription, change func(record.Advisory) (record.Advisory, error),
) error {
	defer s.cache.invalidate(m.Name)
	_, err := meta.Update(ctx, s.meta, s.ids, sub.Key(), func(old *record.Subscription) (*record.Subscription, error) {
		if old.Created != sub.Created {
			return nil, meta.NotFound(sub.Key())
		}
		advisory, err := change(old.Advisory)
		if err != nil || advisory == old.Advisory {
			return old, err
		}
		next := *old
		next.Advisory = advisory
		return &next, nil
	})
	if queue.Is(err, queue.KindNotFound) {
		return NoSubscriptionError("update subscription", sub.Name)
	}
	return err
}
