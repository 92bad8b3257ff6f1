package topics

import (
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/lib/keylock"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxAttempts bounds the loops that start over after a concurrent change. Each failed attempt means that another
	// writer made progress.
	maxAttempts = 16
	// maxConcurrency bounds the concurrent store calls of one operation.
	maxConcurrency = 16
)

// Deps are the dependencies of a Service. Catalog, Meta, IDs and Clock are required.
type Deps struct {
	Catalog *catalog.Service
	Meta    meta.Store
	IDs     *queue.IDs
	Clock   queue.Clock
	// Retention is the default for new topics; the zero value keeps everything.
	Retention Retention
	// MaxBacklogBytes is the default for new topics; 0 means no limit.
	MaxBacklogBytes int64
	// WaitForCaches makes a change that every process must see wait until the caches of other processes have expired.
	WaitForCaches bool
	// After times that wait; nil means time.After.
	After func(time.Duration) <-chan time.Time
	// Delivered is notify.Relay.Delivered of a relay that invalidates the caches of the other processes, or nil if there is
	// none.
	Delivered func() <-chan struct{}
	// Payloads describes whether the store expires payload records by itself.
	Payloads record.PayloadExpiry
	// Wake triggers a run of the scaling leader. It is nil if the leader runs only on its schedule.
	Wake func()
	// Changed, if set, is called when a subscription may have messages to deliver without a new commit, for example
	// after a resume or a seek.
	Changed func(m *catalog.Map, subs ...*record.Subscription)
}

// Service manages topics and subscriptions. It is safe for concurrent use, and its only state is caches.
type Service struct {
	// Guard may be replaced before the first call.
	Guard Guard

	catalog *catalog.Service
	meta    meta.Store
	ids     *queue.IDs
	clock   queue.Clock
	// commits serializes this process's calls of commit by topic name.
	commits *keylock.Mutex[string]

	retention     Retention
	maxBacklog    int64
	creating      *keylock.Mutex[struct{}]
	waitForCaches bool
	after         func(time.Duration) <-chan time.Time
	delivered     func() <-chan struct{}
	payloads      record.PayloadExpiry
	wake          func()
	changed       func(*catalog.Map, ...*record.Subscription)
}

// New creates a Service.
func New(d Deps) *Service {
	if d.After == nil {
		d.After = time.After
	}
	if d.Wake == nil {
		d.Wake = func() {}
	}
	if d.Changed == nil {
		d.Changed = func(*catalog.Map, ...*record.Subscription) {}
	}
	return &Service{
		Guard: noGuard{}, catalog: d.Catalog, meta: d.Meta, ids: d.IDs, clock: d.Clock,
		commits: keylock.New[string](), creating: keylock.New[struct{}](),
		retention: d.Retention, maxBacklog: d.MaxBacklogBytes, payloads: d.Payloads,
		waitForCaches: d.WaitForCaches, after: d.After, delivered: d.Delivered, wake: d.Wake, changed: d.Changed,
	}
}
