package catalog

import (
	"cmp"
	"context"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file reads a topic for a request about one of its subscriptions. If each such request read all subscriptions,
// creating, changing or deleting all of them would take quadratic time. Leaving the others out takes two more queries,
// so it is done only for topics that this process has found to be large.

// allSubscriptions takes the place of a subscription's name in a read of the whole topic.
const allSubscriptions = ""

// ReloadFor is like Reload, but the Map may lack all subscriptions other than the given one. Such a Map is not cached.
// With an empty subscription, it is the same as Reload.
func (s *Service) ReloadFor(ctx context.Context, name, subscription string) (*Map, error) {
	if !s.large.Contains(name) || queue.ValidateSubscriptionName("subscription", subscription) != nil {
		return s.Reload(ctx, name)
	}
	m, err := s.resolve(ctx, name, subscription)
	if queue.Is(err, queue.KindNotFound) {
		s.large.Remove(name)
		s.cache.invalidate(name)
	}
	return m, hideTarget(ctx, name, err)
}

// OpenIDFor is like ReloadFor, but reads the topic of m by ID, and always leaves out the other subscriptions.
func (s *Service) OpenIDFor(ctx context.Context, m *Map, subscription string) (*Map, error) {
	return s.loadPartition(ctx, m.Name, m.ID(), subscription, m)
}

// OpenSubscription returns a subscription and a Map of its topic, which may lack the other subscriptions. Both may come
// from the cache, but are no older than the result of an earlier ReloadFor.
//
// Errors: those of Open; NotFound with CodeSubscriptionNotFound; Invalid (field "subscription").
func (s *Service) OpenSubscription(ctx context.Context, topic, name string) (*Map, *record.Subscription, error) {
	if m := s.cache.get(topic); m != nil && m.Subscriptions[name] != nil && !s.large.Contains(topic) {
		return m, m.Subscriptions[name], nil
	}
	m, err := s.ReloadFor(ctx, topic, name)
	if err != nil {
		return nil, nil, err
	}
	if err := queue.ValidateSubscriptionName("subscription", name); err != nil {
		return nil, nil, err
	}
	if m.Subscriptions[name] == nil {
		return nil, nil, cmp.Or(m.DamagedSubscriptions[name], NoSubscriptionError("open subscription", name))
	}
	return m, m.Subscriptions[name], nil
}

// partitionRanges returns the queries with which readPartition reads a topic, in descending order of keys.
func partitionRanges(id queue.TopicID, only string) []meta.Range {
	pk := record.TopicPK(id)
	if only == allSubscriptions {
		return []meta.Range{{PK: pk, Reverse: true}}
	}
	sub := record.SubscriptionKey(id, only).SK
	return []meta.Range{
		{PK: pk, From: record.SubscriptionRangeEnd, Reverse: true},
		{PK: pk, From: sub, To: meta.After(sub), Reverse: true},
		{PK: pk, To: record.SubscriptionPrefix, Reverse: true},
	}
}

// OmitsSubscriptions reports whether ReloadFor has left out the other subscriptions, because the topic has many.
func (m *Map) OmitsSubscriptions() bool { return m.oneSubscription }

// Complete returns a Map of m's topic that has all subscriptions, and is not the view of one. If m is such a Map, it makes no
// store call.
func (s *Service) Complete(ctx context.Context, m *Map) (*Map, error) {
	if m.oneSubscription || m.IsView() {
		return s.OpenID(ctx, m.Name, m.ID())
	}
	return m, nil
}

// largeTopicSubscriptions is the number of subscriptions above which a topic is large.
const largeTopicSubscriptions = 16

// Usage has upper bounds of the number of a topic's subscriptions and of the size of their filter policies. They hold as
// long as the topic's record has this Version, because every increase changes the version.
type Usage struct {
	Version                    meta.Version
	Subscriptions, FilterBytes int
}

// Large reports whether the topic has so many subscriptions that ReloadFor should read only one.
func (u Usage) Large() bool { return u.Subscriptions > largeTopicSubscriptions }

// Usage returns the exact usage of a Map that has all subscriptions.
func (m *Map) Usage() Usage {
	u := Usage{Version: m.Version, Subscriptions: len(m.Subscriptions)}
	for _, sub := range m.Subscriptions {
		u.FilterBytes += sub.Policy().DispatcherFilterBytes
	}
	return u
}

// CachedUsage returns the usage at m.Version, if the topic is large and this process has counted it. It makes no store call.
func (s *Service) CachedUsage(m *Map) (_ Usage, ok bool) {
	u, found := s.large.Get(m.Name)
	return u, found && u.Version == m.Version
}

// CacheUsage remembers the usage of the topic that a name leads to, if it is large. A missing or outdated entry only makes a
// request more expensive.
func (s *Service) CacheUsage(name string, u Usage) {
	if u.Large() {
		s.large.Add(name, u)
	} else {
		s.large.Remove(name)
	}
}
