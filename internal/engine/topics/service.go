package topics

import (
	"cmp"
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/keylock"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// defaultCacheTTL is the maximum age of a cached Map.
	defaultCacheTTL = 2 * time.Second
	// defaultCacheTopics bounds the topics in the cache.
	defaultCacheTopics = 1024
	// maxTries bounds the attempts of a compare-and-swap. Each failed one means that another writer made progress.
	maxTries = 16
	// headReaders bounds the concurrent reads of one call.
	headReaders = 16
)

// Deps are the dependencies of a Service. Meta, IDs and Clock are required.
type Deps struct {
	Meta  meta.Store
	IDs   *queue.IDs
	Clock queue.Clock
	// CacheTTL is the maximum age of a cached Map; 0 means 2 s.
	CacheTTL time.Duration
	// CacheTopics is the capacity of the cache; 0 means 1,024.
	CacheTopics int
	// Targets are the defaults of topics that set none; the zero value means CloudTargets.
	Targets Targets
	// Retention is that of new topics that have none of their own; the zero value keeps everything.
	Retention Retention
	// KeepSealed is how many sealed segments that all subscriptions have passed stay in a topic's map before some are
	// archived; 0 means 100.
	KeepSealed int
	// Shared says that other processes serve the same topics, from caches of their own.
	Shared bool
	// Payloads says whether the store deletes payload records by itself.
	Payloads record.PayloadExpiry
	// Wake makes the leader run now; commits wait for it. Nil if the leader runs only on its schedule.
	Wake func()
	// Signal, unless nil, wakes the long polls of a topic in this process.
	Signal func(queue.TopicID)
	// Loaded, unless nil, hears of each map that is read, and of when that began.
	Loaded func(m *Map, at time.Time)
	// Changed, unless nil, hears that a subscription may have messages though none was committed, as after a resume or a seek.
	Changed func(m *Map, sub *record.Subscription)
}

// Service manages topics and subscriptions. Safe for concurrent use. It has no state but a cache.
type Service struct {
	meta  meta.Store
	ids   *queue.IDs
	clock queue.Clock
	cache *cache
	// commits has the names that commit works on.
	commits *keylock.Mutex[string]

	targets    Targets
	retention  Retention
	keepSealed int
	shared     bool
	payloads   record.PayloadExpiry
	wake       func()
	signal     func(queue.TopicID)
	loaded     func(*Map, time.Time)
	changed    func(*Map, *record.Subscription)
	alerts     alerts
	full       alerts // of topics that hold too many bytes
	owners     owners
}

// New creates a Service.
func New(d Deps) *Service {
	if d.Loaded == nil {
		d.Loaded = func(*Map, time.Time) {}
	}
	if d.Changed == nil {
		d.Changed = func(*Map, *record.Subscription) {}
	}
	return &Service{
		targets: cmp.Or(d.Targets, CloudTargets()), retention: d.Retention, keepSealed: cmp.Or(d.KeepSealed, defaultKeepSealed), wake: d.Wake,
		meta: d.Meta, ids: d.IDs, clock: d.Clock, shared: d.Shared, signal: d.Signal, loaded: d.Loaded, changed: d.Changed,
		commits: keylock.New[string](), owners: newOwners(), payloads: d.Payloads,
		cache: newCache(d.Clock, cmp.Or(d.CacheTTL, defaultCacheTTL), cmp.Or(d.CacheTopics, defaultCacheTopics)),
	}
}

// Open finds a topic by name. A cached Map costs no store call; a miss costs two reads, which concurrent callers share.
// Missing topics are not cached.
//
// Errors: NotFound with CodeTopicNotFound, also while the topic is being deleted; Invalid (field
// "topic") for what cannot be a name; the store's.
func (s *Service) Open(ctx context.Context, name string) (*Map, error) {
	if m := s.cache.get(name); m != nil {
		return m, nil
	}
	if err := queue.ValidateTopicName("topic", name); err != nil {
		return nil, err
	}
	m, err := s.cache.join(ctx, name, s.load)
	return m, hideTarget(ctx, name, err)
}

// Reload is Open without the cache: the Map is read after the call began. Concurrent callers share a read.
func (s *Service) Reload(ctx context.Context, name string) (*Map, error) {
	if err := queue.ValidateTopicName("topic", name); err != nil {
		return nil, err
	}
	m, err := s.cache.joinFresh(ctx, name, s.load)
	return m, hideTarget(ctx, name, err)
}

func notFound(op, name string, cause error) error {
	return &queue.Error{
		Op: op, Subject: name, Kind: queue.KindNotFound, Code: queue.CodeTopicNotFound,
		Message: "the topic does not exist", Err: cause,
	}
}

// tooBusy is the error after maxTries; unknown means that one of them may have taken effect.
func tooBusy(op, subject string, unknown bool) error {
	if unknown {
		return &queue.Error{Op: op, Subject: subject, Kind: queue.KindOutcomeUnknown, Message: "the store did not confirm the write, which may have taken effect"}
	}
	return &queue.Error{
		Op: op, Subject: subject, Kind: queue.KindConflict,
		Message: "it is being changed by other calls; try again",
	}
}
