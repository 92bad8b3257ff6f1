// Package cluster registers a server in the metadata store, assigns busy segments to servers, and implements
// ownership.Router on top of both. docs/internals/ownership.md describes the design.
//
// Invariants:
//   - Nothing is written below record.FormatOwnership.
//   - A server is dead once its record has stayed unchanged for too long by the observer's clock. Clocks of different
//     servers are never compared.
//   - A server is called only after this one has seen it write a heartbeat. So a server on a copy of the store never
//     calls the servers of the original. Nor does a call cross a failover, after which each server has a new Member.
//
// Pitfall: servers read the assignments at different times, so they may disagree about an owner.
package cluster

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/ownership"
	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/store/lease"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// TickInterval is how often Tick must be called. It is also the heartbeat interval of an active server, which is one
	// that knows of segments that have or need an owner.
	TickInterval = time.Second
	// BusyInterval is the heartbeat interval of a server that shares none of its busy segments. If it is alone, it
	// only looks for new servers that often.
	BusyInterval = 3 * time.Second
	// IdleInterval is the heartbeat interval of all other servers. A heartbeat costs one query and one write.
	IdleInterval = 20 * time.Second

	// tickTimeout bounds the store calls of a tick.
	tickTimeout = 5 * time.Second
	// handoverWait gives the other servers time to read new assignments.
	handoverWait = TickInterval * 3 / 2
)

// Transport carries calls to other servers.
type Transport interface {
	// Send runs a method on a server. It must return when ctx ends.
	Send(ctx context.Context, to *record.Server, method ownership.Method, request []byte) ([]byte, error)
}

// Deps are the dependencies and settings of a Member.
type Deps struct {
	Meta      meta.Store
	IDs       *queue.IDs
	Clock     queue.Clock
	Logger    *slog.Logger
	Transport Transport
	// Address is the base URL at which other servers reach this one. Without it, the server forwards but owns nothing.
	Address string
	// Version is the version of the program.
	Version string
	// CommitInterval extends the timeout of calls.
	CommitInterval time.Duration
	// Disabled turns ownership off. The server is listed, but neither forwards nor owns.
	Disabled bool
	// Replaces is the ID that this server had before a failover, if any. Its registration is removed without a wait.
	Replaces ownership.ServerID
	// Leading, if not nil, reports whether this server runs the background jobs.
	Leading func() bool
}

// Member is one server's part in the cluster. It is safe for concurrent use.
type Member struct {
	deps     Deps
	id       ownership.ServerID
	started  queue.Millis
	requests requestCounter
	view     atomic.Pointer[view]
	// self is the server's state as of the last tick.
	self atomic.Pointer[record.Server]

	// turn is a lock that Tick and Leave hold across store calls. It guards the fields below.
	turn  chan struct{}
	loads loadAverages
	// level is 0 until it has been read.
	level record.FormatLevel
	// lastSync is when the last exchange with the store began, and syncFailed is set if it failed.
	lastSync   time.Time
	syncFailed bool
	// written is the last heartbeat that succeeded.
	written record.Server

	active  bool
	leaving bool
	// job holds the lease while this server assigns the segments. Each acquisition starts a new planner.
	job     lease.Job
	planner *planner
}

// New returns a Member. It makes no store call: the first Tick registers the server.
func New(d Deps) *Member {
	if d.Logger == nil {
		d.Logger = slog.New(slog.DiscardHandler)
	}
	m := &Member{
		deps: d, id: d.IDs.ID(), started: d.Clock.Millis(),
		job:  lease.Job{Keeper: lease.New(d.Meta, d.IDs, d.Clock), Name: LeaseName, TTL: leaseTTL},
		turn: make(chan struct{}, 1), loads: loadAverages{updated: d.Clock()},
	}
	m.view.Store(new(view))
	m.self.Store(m.describe())
	return m
}

// ID returns the ID of this run of the server.
func (m *Member) ID() ownership.ServerID { return m.id }

// Secret returns the key that signs calls, or nil while it is unknown. The caller must not modify it.
func (m *Member) Secret() []byte { return m.view.Load().secret }

// Run calls Tick until ctx ends.
func (m *Member) Run(ctx context.Context) {
	ticker := time.NewTicker(TickInterval)
	defer ticker.Stop()
	var warned time.Time
	for ctx.Err() == nil {
		err := m.Tick(ctx)
		if err != nil && ctx.Err() == nil && time.Since(warned) >= time.Minute {
			warned = time.Now()
			m.deps.Logger.Warn("update the server registry", "error", err)
		}
		select {
		case <-ctx.Done():
		case <-ticker.C:
		}
	}
}

// Tick measures the load. If a heartbeat is due, it also reads the registry, writes the heartbeat, assigns segments if
// it holds the lease, and probes other servers. It does nothing after Leave.
func (m *Member) Tick(ctx context.Context) error {
	if err := m.lock(ctx); err != nil {
		return err
	}
	defer m.unlock()
	if m.leaving {
		return nil
	}
	now := m.deps.Clock()
	m.loads.update(&m.requests, now)
	self := m.describe()
	m.self.Store(self)
	pollInterval := IdleInterval
	if m.loads.busy && !m.deps.Disabled {
		pollInterval = BusyInterval
	}
	if !m.syncFailed && !m.heartbeatDue(self) && !elapsed(m.lastSync, now, pollInterval) {
		return nil
	}
	m.lastSync = now

	storeCtx, cancel := context.WithTimeout(ctx, tickTimeout)
	defer cancel()
	state, err := m.sync(storeCtx)
	m.syncFailed = err != nil
	if state == nil {
		return err
	}
	err = errors.Join(m.lead(storeCtx, state), m.pruneDead(storeCtx, state))
	if m.active {
		m.probe(ctx)
	}
	return err
}

// Leave hands this server's segments to the others, waits until they have had time to notice, and removes the
// registration. Call it before the listener closes. If it fails, the others take over as they do after a crash.
func (m *Member) Leave(ctx context.Context) error {
	if err := m.lock(ctx); err != nil {
		return err
	}
	defer m.unlock()
	registered := !m.leaving && m.level >= record.FormatOwnership
	m.leaving = true
	if !registered {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, tickTimeout)
	defer cancel()
	err := m.job.Release(ctx)
	if m.active {
		err = errors.Join(err, m.handOver(ctx))
	}
	m.publishAssignments(nil) // this server no longer reads them, so they would become stale
	return errors.Join(err, meta.Commit(ctx, m.deps.Meta, meta.Delete{Key: record.ServerKey(m.id), Kind: meta.KindServer}))
}

// handOver reassigns this server's segments. It needs no lease, because every write of the assignments is a
// compare-and-swap, and so it does not depend on a lease holder that may be stopping too.
func (m *Member) handOver(ctx context.Context) error {
	const attempts = 5
	err := meta.Retry(ctx, m.deps.IDs, "assignments", attempts, func() error {
		state, err := m.sync(ctx)
		if err != nil || !slices.ContainsFunc(state.assignments, func(a record.Assignment) bool { return a.Owner == m.id }) {
			return err
		}
		return m.assign(state, newPlanner(), func(put meta.Op) error { return meta.Commit(ctx, m.deps.Meta, put) })
	})
	if err != nil || len(m.view.Load().peers) == 0 {
		return err
	}
	return backoff.Sleep(ctx, handoverWait)
}

// elapsed reports whether an interval has passed, to the nearest tick. A clock that jumps back does not extend the wait.
func elapsed(since, now time.Time, interval time.Duration) bool {
	return now.Sub(since).Abs() >= interval-TickInterval/2
}

func (m *Member) lock(ctx context.Context) error {
	select {
	case m.turn <- struct{}{}:
		return nil
	case <-ctx.Done():
		return meta.Canceled(ctx, "update the server registry")
	}
}

func (m *Member) unlock() { <-m.turn }
