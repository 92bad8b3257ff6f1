package trigger

import (
	"cmp"
	"context"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/lib/lru"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Filter is a Target that wants only some messages. The fan-out dispatcher passes over the others without calling it.
type Filter interface {
	// Accepts makes no store call. Memoize lets the filters of a topic share their parsing of a message.
	Accepts(subscription string, m *Message) bool
}

// Planner is a Target that appends to a topic, and so can share a transaction with other subscribers.
type Planner interface {
	// Plan returns the outputs that Deliver would pass to Forwarder.Forward. It must not modify the messages, which other
	// subscribers share. Unless every output appends to one destination, the plan is discarded and Deliver is called later.
	Plan(ctx context.Context, b *Batch) ([]Output, error)
}

// Memoize returns the result of compute, which the subscribers that share a message reuse if they pass the same key.
func Memoize[T any](m *Message, key string, compute func() T) T {
	if m.memo == nil {
		return compute()
	}
	known, _ := m.memo.Load(key)
	result, ok := known.(T)
	if !ok {
		result = compute()
		m.memo.Store(key, result)
	}
	return result
}

// isSubscriber reports whether the topic's fan-out dispatcher serves a subscription: it has a forward or belongs to SNS.
func isSubscriber(sub *record.Subscription) bool {
	return sub.Trigger != nil && (sub.Trigger.Topic != "" || sub.Trigger.SNS.Protocol != "")
}

// canShare reports whether a subscriber's settings let it join a cursor group. Rate limits, batch windows and totals need claims.
func canShare(sub *record.Subscription) bool {
	return !sub.HasRateLimit() && !sub.CountsJobs() && sub.Trigger.BatchWindow == 0
}

// subscriber is a subscription that a fan-out dispatcher serves.
type subscriber struct {
	*record.Subscription
	// shared is nil unless the subscriber may join cursor groups.
	shared *sharedTarget
}

// sharedTarget is kept for as long as its trigger does not change. filter and planner may be nil.
type sharedTarget struct {
	filter  Filter
	planner Planner
	// successSavedAt is the queue.Millis of the stored last success, as far as this process knows.
	successSavedAt atomic.Int64
}

// hasDrained reports whether the subscription's record says that a segment has nothing left for it.
func (s *subscriber) hasDrained(seg *record.Segment) bool {
	return s.StartsAfter(seg) || slices.Contains(s.Drained, seg.ID)
}

// isReading reports whether the subscriber has drained the predecessors of a segment, but not the segment itself. Only then
// does it join the segment's group, which keeps each key in order across splits and merges.
func (s *subscriber) isReading(m *catalog.Map, seg *record.Segment) bool {
	return !s.hasDrained(seg) && !slices.ContainsFunc(seg.Predecessors, func(id queue.SegmentID) bool {
		predecessor := m.Segment(id)
		return predecessor != nil && !s.hasDrained(predecessor)
	})
}

// subscriberSet indexes the subscribers of one Map that are not paused or suspended. It is immutable.
type subscriberSet struct {
	m     *catalog.Map
	holds holds
	byID  map[queue.SubscriptionID]*subscriber
	// reading has the subscribers of each segment (see isReading), and inArchive those that need segments outside the Map.
	reading   map[queue.SegmentID][]*subscriber
	inArchive []*subscriber
	// lastUnconfirmed is when the newest subscriber that awaits its confirmation was created, or 0.
	lastUnconfirmed queue.Millis
}

// gainsFromGroup is false for an endpoint or function without a filter, which would leave the group for every message. The
// exception is while other endpoints subscribe, because each confirmation request is a message that it would have to claim.
func (s *subscriberSet) gainsFromGroup(sub *subscriber, now queue.Millis) bool {
	return sub.shared != nil && (sub.shared.planner != nil || sub.Trigger.SNS.FilterPolicy != "" || !elapsed(s.lastUnconfirmed, horizon, now))
}

// equal reports whether two reads of a topic have found the same records and holds.
func (s *subscriberSet) equal(other *subscriberSet) bool {
	return s.m != nil && other.m != nil && s.m.Version == other.m.Version && s.holds == other.holds &&
		reflect.DeepEqual(s.m.Subscriptions, other.m.Subscriptions)
}

// subscriberCache keeps the last subscriberSet of each topic, so that a new dispatcher parses no filter policy again.
type subscriberCache struct {
	mu   sync.Mutex // guards sets
	sets lru.Sized[queue.TopicID, *subscriberSet]
}

// subscriberBytes estimates the memory of a subscriber with its record and its filter.
const subscriberCacheBytes, subscriberBytes = 16 << 20, 3 << 10

func newSubscriberCache() *subscriberCache {
	return &subscriberCache{sets: lru.NewSized[queue.TopicID, *subscriberSet](subscriberCacheBytes)}
}

func (c *subscriberCache) get(topic queue.TopicID) *subscriberSet {
	c.mu.Lock()
	defer c.mu.Unlock()
	set, _ := c.sets.Get(topic)
	return cmp.Or(set, &subscriberSet{})
}

func (c *subscriberCache) put(set *subscriberSet) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.sets.Add(set.m.ID(), set, subscriberBytes*(1+len(set.m.Subscriptions)))
}

// subscribersOf returns the subscribers of a Map.
func (s *Service) subscribersOf(ctx context.Context, m *catalog.Map, held holds) *subscriberSet {
	previous := s.subscribers.get(m.ID())
	if previous.m == m && previous.holds == held {
		return previous
	}
	set := &subscriberSet{
		m: m, holds: held, byID: make(map[queue.SubscriptionID]*subscriber), reading: make(map[queue.SegmentID][]*subscriber),
	}
	for _, stored := range m.Triggered() {
		if !isSubscriber(stored) || held.stop(m, stored) {
			continue
		}
		sub := &subscriber{Subscription: stored}
		set.byID[sub.ID] = sub
		if sub.Trigger.PendingConfirmation() {
			set.lastUnconfirmed = max(set.lastUnconfirmed, sub.Created)
		}
		if view, _, err := m.ViewFor(ctx, stored); err != nil || view.IsView() { // its own dispatcher reports the error
			set.inArchive = append(set.inArchive, sub)
			continue
		}
		if canShare(stored) {
			sub.shared = s.sharedTargetOf(sub.Trigger, previous.byID[sub.ID])
		}
		for _, seg := range m.Segments {
			if sub.isReading(m, seg) {
				set.reading[seg.ID] = append(set.reading[seg.ID], sub)
			}
		}
	}
	s.subscribers.put(set)
	return set
}

// sharedTargetOf returns nil if the target cannot be created, which the subscriber's own dispatcher then reports.
func (s *Service) sharedTargetOf(t *record.Trigger, previous *subscriber) *sharedTarget {
	if previous != nil && previous.shared != nil && previous.Trigger.ID == t.ID && previous.Trigger.Modified == t.Modified {
		return previous.shared
	}
	target, err := s.newTarget(t.TriggerConfig)
	if err != nil {
		return nil
	}
	filter, _ := target.(Filter)
	planner, _ := target.(Planner)
	return &sharedTarget{filter: filter, planner: planner}
}
