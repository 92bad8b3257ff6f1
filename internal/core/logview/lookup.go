package logview

import (
	"cmp"
	"context"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// PageLimit validates a page size and applies its default.
func PageLimit(limit int) (int, error) {
	switch {
	case limit == 0:
		return queue.DefaultPageSize, nil
	case limit < 1 || limit > queue.MaxPageSize:
		return 0, queue.Invalid("limit", queue.MaxPageSize, "must be 1 to %d, not %d", queue.MaxPageSize, limit)
	}
	return limit, nil
}

// OpenSubscription looks up a topic and one of its subscriptions. A subscription that the cached map lacks may be new,
// so the map is reloaded before the subscription is reported as missing.
func (s *Reader) OpenSubscription(ctx context.Context, topic, name string) (*catalog.Map, *record.Subscription, error) {
	var m *catalog.Map
	for _, open := range []func(context.Context, string) (*catalog.Map, error){s.Catalog.Open, s.Catalog.Reload} {
		var err error
		if m, err = open(ctx, topic); err != nil {
			return nil, nil, err
		}
		if sub := m.Subscriptions[name]; sub != nil {
			return m, sub, nil
		}
		if err := queue.ValidateSubscriptionName("subscription", name); err != nil {
			return nil, nil, err
		}
	}
	return nil, nil, MissingSubscription(m, name)
}

// OpenToConsume is OpenSubscription for a request that claims or settles messages, and applies catalog.CheckUse.
func (s *Reader) OpenToConsume(ctx context.Context, topic, name string) (*catalog.Map, *record.Subscription, error) {
	m, sub, err := s.OpenSubscription(ctx, topic, name)
	if err != nil {
		return nil, nil, err
	}
	if err := catalog.CheckUse(ctx, m, name); err != nil {
		return nil, nil, err
	}
	return m, sub, nil
}

// MissingSubscription returns the error for a subscription that is not in m.Subscriptions.
func MissingSubscription(m *catalog.Map, name string) error {
	return cmp.Or(m.DamagedSubscriptions[name], subscriptionNotFound(name))
}

// ReloadSubscription is like OpenSubscription, but bypasses the cache. The map may lack the other subscriptions.
func (s *Reader) ReloadSubscription(ctx context.Context, topic, name string) (*catalog.Map, *record.Subscription, error) {
	m, err := s.Catalog.ReloadFor(ctx, topic, name)
	if err != nil {
		return nil, nil, err
	}
	if sub := m.Subscriptions[name]; sub != nil {
		return m, sub, nil
	}
	return nil, nil, cmp.Or(queue.ValidateSubscriptionName("subscription", name), MissingSubscription(m, name))
}

func subscriptionNotFound(name string) error {
	return &queue.Error{
		Op: "open subscription", Subject: name, Kind: queue.KindNotFound, Code: queue.CodeSubscriptionNotFound,
		Message: "the topic has no subscription of that name",
	}
}

// FindSegment looks up a segment of a topic, and refreshes the map if it lacks the segment. It returns nil if the topic
// has no such segment.
func (s *Reader) FindSegment(ctx context.Context, m *catalog.Map, id queue.SegmentID) (*record.Segment, error) {
	if seg, err := m.Find(ctx, id); seg != nil || err != nil {
		return seg, err
	}
	m, err := s.Catalog.Refresh(ctx, m)
	if err != nil {
		return nil, err
	}
	return m.Find(ctx, id)
}

// IsSealed reports whether a topic is sealed. Its map then has every segment that will ever exist, and the last
// segments have sealed heads and no successors.
func IsSealed(m *catalog.Map) bool { return m.Topic.State == record.TopicSealed }
