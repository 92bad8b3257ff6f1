package topics

import (
	"cmp"
	"context"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/keylock"
	"github.com/spillway-mq/spillway/internal/lib/lru"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// defaultCacheTTL is the maximum age of a cached Map.
	defaultCacheTTL = 2 * time.Second
	// maxCacheBytes bounds the memory of the cached Maps. An ordinary queue takes about 2 KB.
	maxCacheBytes = 64 << 20
	// maxAttempts bounds the loops that start over after a concurrent change. Each failed attempt means that another
	// writer made progress.
	maxAttempts = 16
	// maxConcurrency bounds the concurrent store calls of one operation.
	maxConcurrency = 16
)

// Deps are the dependencies of a Service. Meta, IDs and Clock are required.
type Deps struct {
	Meta  meta.Store
	IDs   *queue.IDs
	Clock queue.Clock
	// CacheTTL is the maximum age of a cached Map; 0 means 2 s.
	CacheTTL time.Duration
	// AlwaysInvalidated promises a call of Invalidate or InvalidateID for every change, so that Maps can outlive CacheTTL.
	AlwaysInvalidated bool
	// Targets are the scaling targets of topics that set none; the zero value means CloudTargets.
	Targets Targets
	// Retention is the default for new topics; the zero value keeps everything.
	Retention Retention
	// MaxBacklogBytes is the default for new topics; 0 means no limit.
	MaxBacklogBytes int64
	// KeepSealed is how many sealed segments that all subscriptions have passed may stay in a topic's Map before
	// archiving starts; 0 means 100.
	KeepSealed int
	// WaitForCaches makes a change that every process must see wait until the caches of other processes have expired.
	WaitForCaches bool
	// After times that wait; nil means time.After.
	After func(time.Duration) <-chan time.Time
	// Delivered is notify.Relay.Delivered of a relay that invalidates the caches of the other processes, or nil if there is
	// none.
	Delivered func() <-chan struct{}
	// Payloads describes whether the store expires payload records by itself.
	Payloads record.PayloadExpiry
	// Wake triggers a run of the scaling leader. It must be quick, as commits wait for it. It is nil if the leader runs
	// only on its schedule.
	Wake func()
	// Signal, if set, wakes this process's long polls on a topic.
	Signal func(queue.TopicID)
	// Loaded, if set, is called with each Map that is read and the time at which the read began.
	Loaded func(m *Map, at time.Time)
	// Changed, if set, is called when a subscription may have messages to deliver without a new commit, for example
	// after a resume or a seek.
	Changed func(m *Map, subs ...*record.Subscription)
}

// Service manages topics and subscriptions. It is safe for concurrent use, and its only state is caches.
type Service struct {
	meta  meta.Store
	ids   *queue.IDs
	clock queue.Clock
	cache *cache
	// commits serializes this process's calls of commit by topic name.
	commits *keylock.Mutex[string]

	targets          Targets
	retention        Retention
	maxBacklog       int64
	creating         *keylock.Mutex[struct{}]
	keepSealed       int
	waitForCaches    bool
	after            func(time.Duration) <-chan time.Time
	delivered        func() <-chan struct{}
	payloads         record.PayloadExpiry
	wake             func()
	signal           func(queue.TopicID)
	loaded           func(*Map, time.Time)
	changed          func(*Map, ...*record.Subscription)
	rebalanceLimiter *requestLimiter
	reportLimiter    *requestLimiter
	retentionLimiter *requestLimiter
	owners           segmentOwners
	large            largeTopics
	names            lru.Cache[queue.TopicID, string]
	// advisoryAllowed caches the result of allowsAdvisory.
	advisoryAllowed atomic.Bool

	formatLevel record.FormatLevelCache
}

// New creates a Service.
func New(d Deps) *Service {
	if d.After == nil {
		d.After = time.After
	}
	if d.Loaded == nil {
		d.Loaded = func(*Map, time.Time) {}
	}
	if d.Changed == nil {
		d.Changed = func(*Map, ...*record.Subscription) {}
	}
	c := newCache(d.Clock, cmp.Or(d.CacheTTL, defaultCacheTTL), maxCacheBytes)
	if d.AlwaysInvalidated {
		c.alwaysInvalidated = true
		c.lifetime = maxEntryAge
	}
	return &Service{
		targets: cmp.Or(d.Targets, CloudTargets()), retention: d.Retention, keepSealed: cmp.Or(d.KeepSealed, defaultKeepSealed), wake: d.Wake,
		maxBacklog: d.MaxBacklogBytes, creating: keylock.New[struct{}](),
		meta: d.Meta, ids: d.IDs, clock: d.Clock, waitForCaches: d.WaitForCaches, signal: d.Signal, loaded: d.Loaded, changed: d.Changed,
		commits: keylock.New[string](), owners: newSegmentOwners(), large: newLargeTopics(), names: lru.New[queue.TopicID, string](lru.FleetSize),
		rebalanceLimiter: newRequestLimiter(), reportLimiter: newRequestLimiter(), retentionLimiter: newRequestLimiter(),
		payloads: d.Payloads, delivered: d.Delivered, after: d.After,
		cache: c,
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

func notFound(op, name string, cause error) error {
	return &queue.Error{
		Op: op, Subject: name, Kind: queue.KindNotFound, Code: queue.CodeTopicNotFound,
		Message: "the topic does not exist", Err: cause,
	}
}

// contentionError is the error of a loop that has used up its maxAttempts.
func contentionError(op, subject string) error {
	return &queue.Error{Op: op, Subject: subject, Kind: queue.KindConflict, Message: "it is being changed by other requests; try again"}
}

func canceledError(ctx context.Context, name string) error {
	return &queue.Error{Op: "load topic", Subject: name, Kind: queue.KindCanceled, Err: context.Cause(ctx)}
}
