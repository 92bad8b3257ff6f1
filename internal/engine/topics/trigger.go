package topics

import (
	"context"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// Triggered are the subscriptions that have a trigger, by name.
func (m *Map) Triggered() (subs []*record.Subscription) {
	for _, sub := range m.Subscriptions {
		if sub.Trigger != nil {
			subs = append(subs, sub)
		}
	}
	slices.SortFunc(subs, func(a, b *record.Subscription) int { return strings.Compare(a.Name, b.Name) })
	return subs
}

// SetTrigger replaces a subscription's trigger by what change makes of it; nil is none. Callers use internal/engine/trigger. Errors: as
// UpdateSubscription.
func (s *Service) SetTrigger(ctx context.Context, m *Map, name string, change func(*record.Trigger) *record.Trigger) (*record.Subscription, error) {
	sub, err := s.changeSubscription(ctx, subscriptionCall{"set trigger", m.Name, name}, func(sub *record.Subscription) error {
		sub.Trigger = change(sub.Trigger)
		return nil
	})
	if err != nil {
		return nil, err
	}
	defer s.changed(m, sub) // last, as commits by older maps wake nobody
	return sub, s.publish(ctx, m)
}
