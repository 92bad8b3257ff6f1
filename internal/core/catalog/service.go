package catalog

import (
	"cmp"
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/lru"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// CacheTTL is the maximum age of a cached Map. A change reaches all processes within that time.
	CacheTTL = 2 * time.Second
	// maxCacheBytes bounds the memory of the cached Maps. An ordinary queue takes about 2 KB.
	maxCacheBytes = 64 << 20
	// maxAttempts bounds the loads that start over after a concurrent change. Each failed attempt means that a writer made
	// progress.
	maxAttempts = 16
	// maxConcurrency bounds the concurrent store calls of one operation.
	maxConcurrency = 16
)

// Deps are the dependencies of a Service. Meta, IDs and Clock are required.
type Deps struct {
	Meta  meta.Store
	IDs   *queue.IDs
	Clock queue.Clock
	// AlwaysInvalidated promises a call of Invalidate or InvalidateID for every change, so that Maps can outlive CacheTTL.
	AlwaysInvalidated bool
	// Targets are the scaling targets of topics that set none; the zero value means CloudTargets.
	Targets Targets
	// KeepSealed is how many sealed segments that all subscriptions have passed may stay in a topic's Map before
	// archiving starts; 0 means 100.
	KeepSealed int
	// Wake triggers a run of the scaling leader. It must be quick, as commits wait for it. It is nil if the leader runs
	// only on its schedule.
	Wake func()
	// Loaded, if set, is called with each Map that is read and the time at which the read began.
	Loaded func(m *Map, at time.Time)
}

// Service resolves topic names to Maps. It is safe for concurrent use, and its only state is caches.
type Service struct {
	meta       meta.Store
	ids        *queue.IDs
	clock      queue.Clock
	targets    Targets
	keepSealed int
	wake       func()
	loaded     func(*Map, time.Time)

	cache  *cache
	owners segmentOwners
	names  lru.Cache[queue.TopicID, string]
	// large holds the names that led to a topic with many subscriptions.
	large lru.Cache[string, Usage]

	rebalanceLimiter *requestLimiter
	reportLimiter    *requestLimiter
	retentionLimiter *requestLimiter
}

// New creates a Service.
func New(d Deps) *Service {
	if d.Wake == nil {
		d.Wake = func() {}
	}
	if d.Loaded == nil {
		d.Loaded = func(*Map, time.Time) {}
	}
	c := newCache(d.Clock, CacheTTL, maxCacheBytes)
	if d.AlwaysInvalidated {
		c.alwaysInvalidated = true
		c.lifetime = maxEntryAge
	}
	return &Service{
		meta: d.Meta, ids: d.IDs, clock: d.Clock, wake: d.Wake, loaded: d.Loaded,
		targets: cmp.Or(d.Targets, CloudTargets()), keepSealed: cmp.Or(d.KeepSealed, defaultKeepSealed),
		cache: c, owners: newSegmentOwners(), large: lru.New[string, Usage](lru.FleetSize), names: lru.New[queue.TopicID, string](lru.FleetSize),
		rebalanceLimiter: newRequestLimiter(), reportLimiter: newRequestLimiter(), retentionLimiter: newRequestLimiter(),
	}
}

// Open returns the Map of the topic that a name leads to. A cached Map costs no store call, an expired one costs
// one read, and a miss or an expired link costs two. Concurrent callers share the reads. Missing topics are not cached.
//
// Errors: NotFound with CodeTopicNotFound, also while the topic is being deleted; Invalid (field "topic") for an
// invalid name; store errors.
func (s *Service) Open(ctx context.Context, name string) (*Map, error) {
	if m := s.cache.get(name); m != nil {
		return m, nil
	}
	if err := queue.ValidateTopicName("topic", name); err != nil {
		return nil, err
	}
	m, err := s.cache.loadShared(ctx, name, s.renew)
	return m, hideTarget(ctx, name, err)
}

// Reload is like Open, but bypasses the cache: the Map is read after the call began. Concurrent callers share a read.
func (s *Service) Reload(ctx context.Context, name string) (*Map, error) {
	if err := queue.ValidateTopicName("topic", name); err != nil {
		return nil, err
	}
	m, err := s.cache.reloadShared(ctx, name, s.load)
	return m, hideTarget(ctx, name, err)
}

// Refresh reloads a Map's topic, even if it has been renamed or its name leads elsewhere. Errors are as for Open.
func (s *Service) Refresh(ctx context.Context, m *Map) (*Map, error) {
	return s.RefreshFor(ctx, m, allSubscriptions)
}

// RefreshFor is like Refresh, but the Map may lack the other subscriptions, as for ReloadFor.
func (s *Service) RefreshFor(ctx context.Context, m *Map, subscription string) (*Map, error) {
	latest, err := s.ReloadFor(ctx, cmp.Or(m.Via, m.Name), subscription)
	if err == nil && latest.ID() != m.ID() || queue.Is(err, queue.KindNotFound) {
		return s.OpenID(ctx, m.Name, m.ID())
	}
	return latest, err
}

// OpenID reads a topic by ID, bypassing the cache. name is any name that the topic has had. Errors are as for Open.
func (s *Service) OpenID(ctx context.Context, name string, id queue.TopicID) (*Map, error) {
	return s.loadPartition(ctx, name, id, allSubscriptions, nil)
}

// Current is OpenID for a caller that follows a topic. It uses the cache if every change invalidates that. previous is the
// caller's last Map, or nil.
func (s *Service) Current(ctx context.Context, name string, id queue.TopicID, previous *Map) (*Map, error) {
	if !s.cache.alwaysInvalidated {
		return s.loadPartition(ctx, name, id, allSubscriptions, previous)
	}
	if previous != nil {
		name = previous.Name
	}
	if m := s.cache.get(name); m != nil && m.ID() == id && m.Via == "" {
		return m, nil
	}
	revision, at := s.cache.currentRevision(), s.clock()
	m, err := s.loadPartition(ctx, name, id, allSubscriptions, previous)
	if err == nil && m.Name == name { // as in renew
		s.requestArchiving(ctx, m)
		s.cache.put(name, loadResult{m, at, revision})
	}
	return m, err
}

// LastKnown returns the cached Map of a topic even if it has expired, or nil. It reads nothing, and is only for hints.
func (s *Service) LastKnown(name string) *Map { return s.cache.lookup(name).m }

// Invalidate removes a topic from the cache. Call it after changing a record of its Map.
func (s *Service) Invalidate(name string) { s.cache.invalidate(name) }

// InvalidateID is Invalidate for a topic ID.
func (s *Service) InvalidateID(id queue.TopicID) { s.cache.invalidateID(id) }

// InvalidateAll empties the cache.
func (s *Service) InvalidateAll() { s.cache.invalidateAll() }
