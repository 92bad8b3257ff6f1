package server

import (
	"context"
	"io"
	"log/slog"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/internal/console"
	"github.com/spillway-mq/spillway/internal/engine/activity"
	"github.com/spillway-mq/spillway/internal/engine/catalog"
	"github.com/spillway-mq/spillway/internal/engine/ownership"
	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/jobs"
	"github.com/spillway-mq/spillway/internal/jobs/compact"
	"github.com/spillway-mq/spillway/internal/jobs/lossreport"
	"github.com/spillway-mq/spillway/internal/lib/parquet"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/lease"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/snsapi"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// generation is all of a server that uses the stores: the services with their caches, the APIs and the background jobs.
// A failover replaces it as a whole (see failover.go). So does a reset (see testmode.go). Otherwise a server has only one.
type generation struct {
	stores Binding
	// records and objects are the metered stores.
	records meta.Store
	objects blob.Store
	// format wraps records. Like the caches, it must not outlive a failover.
	format *record.FormatGate

	sys      *system.System
	worker   *jobs.Worker
	triggers *triggerRunner
	peers    *peers              // nil unless the storage is shared
	journal  *lossreport.Journal // nil unless the storage can fail over

	// apiDeps has the dependencies of api that no reload changes.
	apiDeps rest.Deps
	api     atomic.Pointer[http.Handler]
	// configAPI serves the handler of Config.Prepare.
	configAPI http.Handler

	// lifetime ends when the server stops or the generation is replaced. That cancels the jobs.
	lifetime context.Context //nolint:containedctx // the lifetime of the jobs, not the context of a call
	cancel   context.CancelFunc
	jobs     sync.WaitGroup
	// stopRelay is called after the last request, whose messages other processes should still hear of.
	stopRelay func()
}

// newGeneration assembles the services on the newest primary, without a store call. previous is nil at the server's start.
func (s *Server) newGeneration(previous *generation) *generation {
	o := &s.options
	g := &generation{stores: o.bind(), triggers: s.newTriggerRunner()}
	g.lifetime, g.cancel = context.WithCancel(s.lifetime)
	g.records, g.objects = s.meter.Meta(g.stores.Meta), s.meter.Blob(g.stores.Blob)
	var acknowledged func(string, []produce.Run)
	primaryID := o.Incarnation.Identify(g.stores.Primary)
	if g.stores.Primary != nil {
		g.journal = s.losses.NewJournal(primaryID)
		g.records, acknowledged = meta.Observe(g.records, g.journal.Listener()), g.journal.Acknowledged
	}
	g.format = record.EnforceFormatLevel(g.records, time.Now)

	ids := queue.NewIDs(nil)
	timers, scaleRequests := new(activity.Timers), make(chan struct{}, 1)
	handovers := make(chan struct{}, 1)
	var leases *lease.Keeper
	var rollInBackground func(func())
	var router ownership.Router
	var onRollCall func()
	if o.Profile.Shared {
		// Shared stores are remote. On embedded stores a roll takes no longer than a commit, so it runs inline.
		leases, rollInBackground = lease.NewResuming(g.records, ids, time.Now, s.leaseOwner), s.tasks.Go
		g.peers = s.newPeers(g, previous, ids)
		router, onRollCall = g.peers.member, g.peers.member.RequestHeartbeat
	}
	logger := o.Logger
	if o.TestMode {
		logger = slog.New(quietAfter{logger.Handler(), g.lifetime.Done()})
	}
	sys := system.New(system.Deps{
		Meta: g.format, Locker: g.stores.Locker, RecordCache: g.stores.Cache, Reverts: s.reverts,
		Blob: g.objects, Primary: primaryID, IntactPrimaries: o.IntactPrimaries, Presigner: o.Presigner, IDs: ids, Logger: logger,
		CacheBytes: o.CacheBytes, Targets: o.Targets, Retention: o.Retention, MaxBacklogBytes: o.MaxBacklogBytes, Router: router, Disk: o.Disk,
		Profile: o.Profile.WithCommitInterval(o.CommitInterval), PayloadsSweptUntil: o.PayloadsSweptUntil, Relay: g.stores.Relay,
		Produced: s.metrics.traffic.produced, Finished: s.metrics.traffic.finished, Acknowledged: acknowledged,
		Deduplicated: s.metrics.traffic.deduplicated, Dropped: s.metrics.drops.dropped,
		Triggers: g.triggers.hooks(), Timers: timers, Background: rollInBackground,
		OnlyProcess: !o.Profile.Shared, Repeatable: o.TestMode, OnRollCall: onRollCall, Handovers: handovers,
		PromotionHeld: func(m *catalog.Map) bool { return s.outboxesHold(g.sys, m) },
		Files:         func(w io.Writer) compact.FileWriter { return parquet.NewWriter(w) },
		Wake: func() {
			select {
			case scaleRequests <- struct{}{}:
			default: // a wake-up is already pending
			}
		},
	})
	g.sys = sys
	g.stopRelay = sys.StartRelay()
	var handover *jobs.Handover
	if o.Profile.Shared && !o.Profile.SaveMonitorCalls {
		handover = &jobs.Handover{
			Meta: g.format, IDs: ids, Hub: sys.Hub, Waker: sys.Triggers.Waker, Timers: timers, Announced: handovers,
		}
	}
	g.worker = jobs.New(jobs.Deps{
		Maintenance: sys.Maintenance, Schedules: sys.Schedules, Redrive: sys.Redrive, Delay: sys.Delay, Compact: sys.Compact, Scale: sys.Scale,
		OnScale: s.metrics.observeScaling, ScaleRequests: scaleRequests, Timers: timers, Leases: leases, Logger: o.Logger,
		PaidCalls: o.Profile.SaveMonitorCalls, Handover: handover,
	})
	g.apiDeps = s.apiDeps(g)
	return g
}

// apiDeps returns the dependencies of a generation's API, except for the access settings.
func (s *Server) apiDeps(g *generation) rest.Deps {
	o := &s.options
	deps := rest.Deps{
		BodyBytes: bodyBytes(), BaseURL: o.baseURL(), Observe: s.metrics.observe, Ready: s.ready,
		Metrics:        s.metrics.handler(&topicGatherer{cache: g.sys.Overview, traffic: s.metrics.traffic, logger: o.Logger, serverProblems: s.problems}),
		ProducerLinger: o.ProducerLinger, Deployment: o.Deployment, Problems: s.problems,
	}
	if g.peers != nil {
		deps.Cluster = clusterView{
			member: g.peers.member, records: g.format, catalog: g.sys.Catalog,
			address: advertisedURL(o.AdvertiseURL, s.url), postgres: g.stores.Primary != nil,
		}
	}
	if o.TestMode {
		deps.TestMode = &rest.TestMode{Reset: s.Reset, Version: o.Version}
	}
	if o.Console {
		deps.Console = console.New()
	}
	if o.Objects != nil {
		deps.Objects = o.Objects(o.Disk.GuardUploads(g.objects))
	}
	if m := g.stores.Maintenance; m != nil {
		deps.Check = m.checkHandler(s.lifetime, g.sys)
		backUp := m.backupHandler(s.lifetime, o.Logger)
		deps.Backup = func(w http.ResponseWriter, r *http.Request) error {
			defer g.sys.InUse.BeginBackup()()
			return backUp(w, r)
		}
	}
	return deps
}

// newConfigAPI returns an API that needs no token. dispatching says whether the triggers run while it is used.
func (g *generation) newConfigAPI(account string, dispatching bool) http.Handler {
	sqs := snsapi.ForConfiguration(g.sys, account)
	sqs.NoDispatchers = !dispatching
	return rest.New(g.sys, rest.Deps{SQS: sqs, Logger: slog.New(slog.DiscardHandler)})
}

// startJobs starts the background jobs.
func (g *generation) startJobs() {
	g.jobs.Go(func() { g.worker.Run(g.lifetime) })
	g.jobs.Go(func() { g.sys.Presence.Run(g.lifetime) })
	g.jobs.Go(func() { g.sys.Overview.Run(g.lifetime) })
	if g.peers != nil {
		g.jobs.Go(func() { g.peers.member.Run(g.lifetime) })
	}
}

// stop ends the long polls and the jobs, and waits for the jobs. It leaves the calls of triggers running.
func (g *generation) stop() {
	g.cancel()
	g.sys.Hub.Close()
	g.jobs.Wait()
	g.stopRelay()
	if g.peers != nil {
		g.peers.client.Close()
	}
}
