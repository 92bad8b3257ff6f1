package topics

import (
	"context"
	"fmt"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file enforces the limits on all subscriptions of a topic together, usually without reading them.

const (
	// MaxFilterBytes bounds all SNS filter policies of a topic together, because every publisher reads them with the topic.
	MaxFilterBytes = 256 << 10
	// FieldFilterBytes is the field of the error for exceeding MaxFilterBytes.
	FieldFilterBytes = "filter_policy"

	// After maxPartialAttempts conflicts, a creation reads the whole topic. One query leaves other writers less time than
	// three, so a process that creates subscriptions back to back cannot starve the others.
	maxPartialAttempts = 4

	// usageFormat is the format of the advisory entry by which a large topic passes its usage on to other processes.
	usageFormat = "%d %d %d"
)

// addUsage returns the increased usage, and an Invalid error if the increase exceeds a limit.
func addUsage(u, increase catalog.Usage) (catalog.Usage, error) {
	sum := catalog.Usage{Subscriptions: u.Subscriptions + increase.Subscriptions, FilterBytes: u.FilterBytes + increase.FilterBytes}
	switch {
	case increase.Subscriptions > 0 && sum.Subscriptions > queue.MaxSubscriptions:
		return sum, queue.Invalid("subscription", queue.MaxSubscriptions, "the topic has %d subscriptions already", u.Subscriptions)
	case increase.FilterBytes > 0 && sum.FilterBytes > MaxFilterBytes:
		return sum, queue.Invalid(FieldFilterBytes, MaxFilterBytes, "the policies of a topic can have at most %d bytes together", MaxFilterBytes)
	}
	return sum, nil
}

// usageAfter returns a topic's usage after an increase. It reads all subscriptions only if m lacks them and no known bound
// shows that the increase fits. The result is valid for a write that is conditional on m.Version.
func (s *Service) usageAfter(ctx context.Context, m *catalog.Map, increase catalog.Usage) (catalog.Usage, error) {
	if known, ok := s.knownUsage(m); ok && m.OmitsSubscriptions() {
		if sum, err := addUsage(known, increase); err == nil {
			return sum, nil
		}
	}
	m, err := s.catalog.Complete(ctx, m)
	if err != nil {
		return catalog.Usage{}, err
	}
	return addUsage(m.Usage(), increase)
}

// knownUsage returns the usage at m.Version, if this process has counted it or the writer of that version has stored it.
func (s *Service) knownUsage(m *catalog.Map) (u catalog.Usage, ok bool) {
	if counted, found := s.catalog.CachedUsage(m); found {
		return counted, true
	}
	_, err := fmt.Sscanf(m.Topic.Advisory.Get(record.SubscriptionUsageTag), usageFormat, &u.Version, &u.Subscriptions, &u.FilterBytes)
	return u, err == nil && u.Version == m.Version
}

// putUsage returns the put of the topic's record that must accompany an increase of its usage.
func (s *Service) putUsage(m *catalog.Map, u catalog.Usage) meta.Put {
	topic := *m.Topic
	put := s.putAt(&topic, m.Version)
	u.Version = put.Version
	s.catalog.CacheUsage(m.Name, u) // if the put fails, the record never has this version
	if u.Large() {                  // if the section is full, other processes count again
		topic.Advisory, _ = topic.Advisory.With(record.SubscriptionUsageTag, fmt.Sprintf(usageFormat, u.Version, u.Subscriptions, u.FilterBytes))
	}
	return put
}

// reserveFilterBytes returns the put that must accompany the growth of a subscription's filter policy.
func (s *Service) reserveFilterBytes(ctx context.Context, m *catalog.Map, subscription string, growth int) (meta.Put, error) {
	m, err := s.catalog.OpenIDFor(ctx, m, subscription) // a retry needs the current version
	if err != nil {
		return meta.Put{}, err
	}
	usage, err := s.usageAfter(ctx, m, catalog.Usage{FilterBytes: growth})
	if err != nil {
		return meta.Put{}, err
	}
	return s.putUsage(m, usage), nil
}
