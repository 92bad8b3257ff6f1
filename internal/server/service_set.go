package server

import (
	"context"
	"io"
	"log/slog"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/internal/background"
	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/internal/console"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/ownership"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/activity"
	"github.com/spillway-mq/spillway/internal/lib/parquet"
	"github.com/spillway-mq/spillway/internal/monitor/diagnose"
	"github.com/spillway-mq/spillway/internal/monitor/lossreport"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/store/lease"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/snsapi"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// serviceSet is all of a server that uses the stores: the services with their caches, the APIs and the background tasks.
// A failover replaces it as a whole (see failover.go). So does a reset (see testmode.go). Otherwise a server has only one.
type serviceSet struct {
	stores Binding
	// records and objects are the metered stores.
	records meta.Store
	objects blob.Store

	sys         *system.System
	worker      *background.Worker
	triggers    *triggerRunner
	peers       *peers                // nil unless the storage is shared
	journal     *lossreport.Journal   // nil unless the storage can fail over
	gateMonitor *diagnose.GateMonitor // nil without a bucket

	// apiDeps has the dependencies of api that no reload changes.
	apiDeps rest.Deps
	api     atomic.Pointer[http.Handler]
	// configAPI serves the handler of Config.Prepare.
	configAPI http.Handler

	// lifetime ends when the server stops or the service set is replaced. That cancels the jobs.
	lifetime context.Context //nolint:containedctx // the lifetime of the jobs, not the context of a call
	cancel   context.CancelFunc
	tasks    sync.WaitGroup
	// stopRelay is called after the last request, whose messages other processes should still hear of.
	stopRelay func()
}

// newServiceSet assembles the services on the newest primary, without a store call. previous is nil at the server's start.
func (s *Server) newServiceSet(previous *serviceSet) *serviceSet {
	o := &s.options
	set := &serviceSet{stores: o.bind(), triggers: s.newTriggerRunner()}
	set.lifetime, set.cancel = context.WithCancel(s.lifetime)
	set.records, set.objects = s.meter.Meta(set.stores.Meta), s.meter.Blob(set.stores.Blob)
	var acknowledged func(string, []produce.Run)
	primaryID := o.Incarnation.Identify(set.stores.Primary)
	if set.stores.Primary != nil {
		set.journal = s.losses.NewJournal(primaryID)
		set.records, acknowledged = meta.Observe(set.records, set.journal.Listener()), set.journal.Acknowledged
	}

	ids := queue.NewIDs(nil)
	timers, scaleRequests := new(activity.Timers), make(chan struct{}, 1)
	handovers := make(chan struct{}, 1)
	var leases *lease.Keeper
	var rollInBackground func(func())
	var router ownership.Router
	var onRollCall func()
	if o.Profile.Shared {
		// Shared stores are remote. On embedded stores a roll takes no longer than a commit, so it runs inline.
		leases, rollInBackground = lease.NewResuming(set.records, ids, time.Now, s.leaseOwner), s.tasks.Go
		set.peers = s.newPeers(set, previous, ids)
		router, onRollCall = set.peers.member, set.peers.member.RequestHeartbeat
	}
	var gate *bucketowner.Gate
	if owner := set.stores.Owner; owner != nil {
		gate = owner.With(set.records, set.objects).Gate()
	}
	logger := o.Logger
	if o.TestMode {
		logger = slog.New(quietAfter{logger.Handler(), set.lifetime.Done()})
	}
	sys := system.New(system.Deps{
		Meta: set.records, Locker: set.stores.Locker, RecordCache: set.stores.Cache, Partitions: set.stores.Partitions, Reverts: s.reverts,
		Blob: set.objects, Gate: gate, Primary: primaryID, IntactPrimaries: o.IntactPrimaries, Presigner: o.Presigner, IDs: ids, Logger: logger,
		CacheBytes: o.CacheBytes, Targets: o.Targets, Retention: o.Retention, MaxBacklogBytes: o.MaxBacklogBytes, Router: router, Disk: o.Disk,
		Profile: o.Profile.WithCommitInterval(o.CommitInterval), PayloadsSweptUntil: o.PayloadsSweptUntil, Relay: set.stores.Relay,
		Produced: s.metrics.traffic.produced, Finished: s.metrics.traffic.finished, Acknowledged: acknowledged,
		Deduplicated: s.metrics.traffic.deduplicated, Dropped: s.metrics.drops.dropped,
		Triggers: set.triggers.hooks(), Hold: o.Hold, Timers: timers, Background: rollInBackground,
		OnlyProcess: !o.Profile.Shared, Repeatable: o.TestMode, OnRollCall: onRollCall, Handovers: handovers,
		PromotionHeld: func(m *catalog.Map) bool { return s.outboxesHold(set.sys, m) },
		Files:         func(w io.Writer) compact.FileWriter { return parquet.NewWriter(w) },
		Wake: func() {
			select {
			case scaleRequests <- struct{}{}:
			default: // a wake-up is already pending
			}
		},
	})
	set.sys = sys
	if gate != nil {
		set.gateMonitor = diagnose.NewGateMonitor(sys.Diagnose, time.Now, s.hasOutboxes)
	}
	set.stopRelay = sys.StartRelay()
	var handover *background.Handover
	if o.Profile.Shared && !o.Profile.SaveMonitorCalls {
		handover = &background.Handover{
			Meta: set.records, IDs: ids, Hub: sys.Hub, Waker: sys.Triggers.Waker, Timers: timers, Announced: handovers,
		}
	}
	set.worker = background.New(background.Deps{
		Maintenance: sys.Maintenance, Schedules: sys.Schedules, Redrive: sys.Redrive, Delay: sys.Delay, Compact: sys.Compact, Scale: sys.Scale,
		OnScale: s.metrics.observeScaling, ScaleRequests: scaleRequests, Timers: timers, Leases: leases, Logger: o.Logger,
		PaidCalls: o.Profile.SaveMonitorCalls, Handover: handover,
	})
	sys.Consume.AdmitPeerWait = set.admitPeerWait
	set.apiDeps = s.apiDeps(set)
	return set
}

// admitPeerWait implements consume.Deps.AdmitPeerWait. The memory budget belongs to the API.
func (set *serviceSet) admitPeerWait() (release func(), ok bool) {
	api := set.api.Load()
	if api == nil {
		return nil, false
	}
	return rest.AdmitForwardedClaim(*api)
}

// apiDeps returns the dependencies of a service set's API, except for the access settings.
func (s *Server) apiDeps(set *serviceSet) rest.Deps {
	o := &s.options
	deps := rest.Deps{
		BodyBytes: o.memoryBudget(), BaseURL: o.baseURL(), Observe: s.metrics.observe, Ready: s.ready,
		Metrics:        s.metrics.handler(&topicGatherer{cache: set.sys.Overview, traffic: s.metrics.traffic, logger: o.Logger, serverProblems: s.scrapedProblems}),
		ProducerLinger: o.ProducerLinger, Deployment: o.Deployment, Problems: s.problems, Gate: set.gateMonitor,
	}
	if set.peers != nil {
		deps.Cluster = clusterView{
			member: set.peers.member, records: set.records, catalog: set.sys.Catalog, address: advertisedURL(o.AdvertiseURL, s.url),
		}
	}
	if o.TestMode {
		deps.TestMode = &rest.TestMode{Reset: s.Reset, Version: o.Version}
	}
	if o.Console {
		deps.Console = console.New()
	}
	if o.Objects != nil {
		deps.Objects = o.Objects(set.sys.Results.Refusals.WatchUploads(o.Disk.GuardUploads(set.objects)))
	}
	if m := set.stores.Maintenance; m != nil {
		deps.Check = m.checkHandler(s.lifetime, set.sys)
		backUp := m.backupHandler(s.lifetime, o.Logger)
		deps.Backup = func(w http.ResponseWriter, r *http.Request) error {
			defer set.sys.InUse.BeginBackup()()
			return backUp(w, r)
		}
	}
	return deps
}

// newConfigAPI returns an API that needs no token. dispatching says whether the triggers run while it is used.
func (set *serviceSet) newConfigAPI(account string, dispatching bool) http.Handler {
	sqs := snsapi.ForConfiguration(set.sys, account)
	sqs.NoDispatchers = !dispatching
	return rest.New(set.sys, rest.Deps{SQS: sqs, Logger: slog.New(slog.DiscardHandler)})
}

// startTasks starts the background tasks.
func (set *serviceSet) startTasks() {
	set.tasks.Go(func() { set.worker.Run(set.lifetime) })
	set.tasks.Go(func() { set.sys.Presence.Run(set.lifetime) })
	set.tasks.Go(func() { set.sys.Overview.Run(set.lifetime) })
	if set.peers != nil {
		set.tasks.Go(func() { set.peers.member.Run(set.lifetime) })
	}
}

// stop ends the long polls and the jobs, and waits for the jobs. It leaves the calls of triggers running.
func (set *serviceSet) stop() {
	set.cancel()
	set.sys.Hub.Close()
	set.tasks.Wait()
	set.stopRelay()
	if set.peers != nil {
		set.peers.client.Close()
	}
}
