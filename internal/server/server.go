package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"net"
	"net/http"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/spillway-mq/spillway/internal/console"
	"github.com/spillway-mq/spillway/internal/engine/delay"
	"github.com/spillway-mq/spillway/internal/engine/ownership"
	"github.com/spillway-mq/spillway/internal/jobs"
	"github.com/spillway-mq/spillway/internal/jobs/compact"
	"github.com/spillway-mq/spillway/internal/lib/notify"
	"github.com/spillway-mq/spillway/internal/lib/parquet"
	"github.com/spillway-mq/spillway/internal/lib/tasks"
	"github.com/spillway-mq/spillway/internal/store/lease"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/snsapi"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// headerTimeout and idleTimeout bound how long a silent connection stays open.
	headerTimeout = 10 * time.Second
	idleTimeout   = 2 * time.Minute
	// maxHeaderBytes bounds the headers of one request.
	maxHeaderBytes = 64 << 10
	// embeddedProducers is how many idempotent producers stay in a head on embedded storage, where evicting them and
	// looking them up costs more than a larger head.
	embeddedProducers = 96
)

// Server is a running server. It is safe for concurrent use.
type Server struct {
	options Options
	url     string
	cert    *certificate // nil without TLS
	http    *http.Server
	api     *reloadableAPI
	meter   *meter.Meter
	peers   *peers // nil unless the storage is shared
	// connections is the listener below TLS.
	connections *limitListener
	registry    *prometheus.Registry
	outboxes    atomic.Pointer[Outboxes]

	draining atomic.Bool
	hub      *notify.Hub
	triggers *triggerRunner
	// stopRelay is called after the last request, whose messages other processes should still hear of.
	stopRelay func()
	// stop cancels the background jobs and closes stopping. done is closed when the listener has stopped.
	stop       context.CancelFunc
	stopping   <-chan struct{}
	background sync.WaitGroup
	tasks      tasks.Group
	done       chan struct{}
	serveErr   error // set before done is closed
	closing    sync.Once
	closeErr   error
}

// Start listens and serves until Close. ctx bounds only the start. If Start fails, the stores are left open.
//
// Errors are *queue.Error: Invalid for invalid options, Unavailable if the address is in use.
func Start(ctx context.Context, o Options) (*Server, error) {
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	if err := o.Validate(); err != nil {
		return nil, err
	}
	o.lockHTTPAPI()
	cert, err := o.TLS.open(o.Logger)
	if err != nil {
		return nil, err
	}
	listener, err := o.listen(ctx)
	if err != nil {
		return nil, &queue.Error{Op: "listen", Subject: o.Listen, Kind: queue.KindUnavailable, Message: "cannot listen on this address", Err: err}
	}
	s := &Server{options: o, url: "http://" + listener.Addr().String(), cert: cert, meter: meter.New(), done: make(chan struct{})}
	if cert != nil {
		s.url = "https://" + listener.Addr().String()
	}
	if err := s.serve(listener); err != nil {
		s.stop()
		s.stopRelay()
		_ = listener.Close()
		_ = s.tasks.Wait(ctx)
		return nil, err
	}
	return s, nil
}

func (o *Options) listen(ctx context.Context) (net.Listener, error) {
	if o.Listener != nil {
		return o.Listener, nil
	}
	return (&net.ListenConfig{}).Listen(ctx, "tcp", o.Listen)
}

// serve assembles everything above the stores, starts the background jobs and begins to serve requests.
func (s *Server) serve(listener net.Listener) error {
	o := &s.options
	if o.Profile == (system.Profile{}) {
		o.Profile = system.Embedded()
	}
	base, cancel := context.WithCancel(context.Background())
	s.stop, s.stopping, s.triggers = cancel, base.Done(), newTriggerRunner(o, s.url)

	// The services.
	records, objects, ids := s.meter.Meta(o.Meta), s.meter.Blob(o.Blob), queue.NewIDs(nil)
	drops, traffic := newDropMetrics(), newTraffic()
	dueTracker, scaleRequests := delay.NewDueTracker(), make(chan struct{}, 1)
	var leases *lease.Keeper
	var rollInBackground func(func())
	peerCalls := newPeerCalls()
	var router ownership.Router
	producers := embeddedProducers
	if o.Profile.Shared {
		// Shared stores are remote. On embedded stores a roll takes no longer than a commit, so it runs inline.
		leases, rollInBackground = lease.New(records, ids, time.Now), s.tasks.Go
		producers = 0 // the default, because each commit pays for the size of the head
		s.peers = s.newPeers(records, ids, peerCalls)
		router = s.peers.member
	}
	sys := system.New(system.Deps{
		Meta: records, Blob: objects, Presigner: o.Presigner, IDs: ids, Logger: o.Logger,
		CacheBytes: o.CacheBytes, Targets: o.Targets, Retention: o.Retention, Router: router,
		Profile: o.Profile.WithCommitInterval(o.CommitInterval), PayloadsSweptUntil: o.PayloadsSweptUntil, Relay: o.Relay,
		Produced: traffic.produced, Finished: traffic.finished, Deduplicated: traffic.deduplicated, Dropped: drops.dropped,
		Triggers: s.triggers.hooks(), DueTracker: dueTracker, Background: rollInBackground, Producers: producers,
		Files: func(w io.Writer) compact.FileWriter { return parquet.NewWriter(w) },
		Wake: func() {
			select {
			case scaleRequests <- struct{}{}:
			default: // a wake-up is already pending
			}
		},
	})
	s.hub, s.stopRelay = sys.Hub, sys.StartRelay()
	if o.Prepare != nil {
		sqs := snsapi.ForConfiguration(sys, o.AWSAccount)
		if err := o.Prepare(rest.New(sys, rest.Deps{SQS: sqs, Logger: slog.New(slog.DiscardHandler)})); err != nil {
			return err
		}
		sqs.NoDispatchers = false // a reload uses the same API while the dispatchers run
	}

	// The metrics.
	metrics := newMetrics(s.meter, o.StoreMetrics, s.oldestAge(sys.MessageAge), o.Version)
	s.registry = metrics.registry
	growth := &growthCollector{s: s, topics: sys.Topics, start: time.Now()}
	topicMetrics := &topicCollector{cache: sys.Overview, traffic: traffic, logger: o.Logger}
	metrics.registry.MustRegister(s.readyGauge(), topicMetrics, growth, drops.messages, drops.bytes, drops.unread, s.triggers.calls)
	metrics.registry.MustRegister(damageCounter(sys.Damage), peerCalls)
	s.background.Go(func() { growth.logUnbounded(base) })

	// The APIs.
	deps := rest.Deps{BodyBytes: bodyBytes(), BaseURL: o.BaseURL, Observe: metrics.observe, Ready: s.ready, Metrics: metrics.handler()}
	if s.peers != nil {
		deps.Cluster = clusterView{member: s.peers.member, records: records, address: advertisedURL(o.AdvertiseURL, s.url)}
	}
	deps.ProducerLinger, deps.Deployment, deps.Problems = o.ProducerLinger, o.Deployment, s.outboxProblems
	if o.Console {
		deps.Console = console.New()
	}
	if o.Objects != nil {
		deps.Objects = o.Objects(objects)
	}
	if o.Maintenance != nil {
		deps.Check, deps.Backup = o.Maintenance.checkHandler(base, sys), o.Maintenance.backupHandler(base, o.Logger)
	}
	s.api = &reloadableAPI{system: sys, fixed: deps, records: records, cert: s.cert}
	s.api.install(o)
	handler := http.Handler(s.api)
	if o.Intercept != nil {
		handler = o.Intercept(handler)
	}
	s.connections = newLimitListener(listener, maxConnections(), o.Logger)
	if listener = s.connections; s.cert != nil {
		listener = s.cert.secure(listener)
	}
	s.http = s.newHTTPServer(handler, o.Logger)
	if s.peers != nil && !o.NoOwnership {
		// Calls bypass limitKeepAlive, because a draining server serves them until it has handed over.
		s.http.Handler = s.peers.handler(sys.ServeCall, s.http.Handler)
	}

	// The background jobs, the triggers and the listener.
	worker := jobs.New(jobs.Deps{
		Schedules: sys.Schedules, Redrive: sys.Redrive, Delay: sys.Delay, Compact: sys.Compact, Scale: sys.Scale,
		OnScale: metrics.observeScaling, ScaleRequests: scaleRequests, DueTracker: dueTracker, Leases: leases, Logger: o.Logger,
		FreeReads: !o.Profile.SaveMonitorCalls,
	})
	s.background.Go(func() { worker.Run(base) })
	s.background.Go(func() { sys.Presence.Run(base) })
	if s.peers != nil {
		s.peers.worker = worker
		s.background.Go(func() { s.peers.member.Run(base) })
	}
	go s.triggers.run(base, sys.Triggers)
	go func() {
		defer close(s.done)
		if err := s.http.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
			s.serveErr = fmt.Errorf("serve %s: %w", listener.Addr(), err)
		}
	}()
	return nil
}

// defaultMemory is the assumed memory limit of the process if GOMEMLIMIT is not set.
const defaultMemory = 512 << 20

// bodyBytes returns the memory budget for large request and response bodies. It is a quarter of the memory limit: each
// body is in memory at most twice, in its wire form and its stored form, and garbage doubles that.
func bodyBytes() int64 {
	limit := debug.SetMemoryLimit(-1) // a negative value only reads the limit
	if limit == math.MaxInt64 {
		limit = defaultMemory
	}
	return max(limit/4, queue.MaxClaimBytes)
}

func (s *Server) newHTTPServer(handler http.Handler, logger *slog.Logger) *http.Server {
	return &http.Server{
		Handler: s.limitKeepAlive(handler), ConnState: s.connections.trackState,
		ReadHeaderTimeout: headerTimeout, IdleTimeout: idleTimeout, MaxHeaderBytes: maxHeaderBytes,
		ErrorLog: slog.NewLogLogger(logger.Handler(), slog.LevelDebug),
	}
}

// limitKeepAlive closes each connection after its response once the server is draining, and while a new connection
// waits for a slot. Otherwise a connection that a client or load balancer keeps alive would have to be closed in the
// middle of its next request.
func (s *Server) limitKeepAlive(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if s.draining.Load() || s.connections.waiting.Load() {
			w.Header().Set("Connection", "close")
		}
		next.ServeHTTP(w, r)
	})
}

// ready backs /readyz. It returns an error once Close has been called, and while the stores are known to reject writes.
func (s *Server) ready(context.Context) error {
	if s.draining.Load() {
		return &queue.Error{Op: "serve", Kind: queue.KindUnavailable, Message: "the server is stopping"}
	}
	if s.options.Ready == nil {
		return nil
	}
	return s.options.Ready()
}

// URL returns the server's base URL, such as "http://127.0.0.1:8080".
func (s *Server) URL() string { return s.url }

// Meter returns the counts of store operations since the start.
func (s *Server) Meter() meter.Snapshot { return s.meter.Snapshot() }

// Done returns a channel that is closed when the server has stopped serving, after Close or a failure.
func (s *Server) Done() <-chan struct{} { return s.done }

// Err returns the failure that stopped the server. It returns nil while the server runs, and after Close.
func (s *Server) Err() error {
	select {
	case <-s.done:
		return s.serveErr
	default:
		return nil
	}
}

// Close shuts the server down gracefully. First /readyz fails, while the server keeps serving for the drain delay, hands
// its segments over and closes each client's connection after its response. Then the listener closes, long polls return
// empty, requests in progress finish, and the stores are closed. If ctx ends first, the remaining requests are aborted.
// Further calls wait for the first and return its result.
func (s *Server) Close(ctx context.Context) error {
	s.closing.Do(func() {
		s.draining.Store(true)
		s.stop()
		var leaving sync.WaitGroup
		if s.peers != nil {
			defer s.peers.client.Close()
			leaving.Go(func() { s.leave(ctx) })
		}
		s.awaitDrainDelay(ctx)
		leaving.Wait()
		<-s.triggers.done // takes seconds, during which handlers can still produce and fetch bodies
		s.hub.Close()
		err := s.http.Shutdown(ctx)
		if err != nil {
			err = errors.Join(err, s.http.Close())
		}
		<-s.done
		s.background.Wait()
		s.stopRelay()
		err = errors.Join(err, s.tasks.Wait(ctx))
		if s.options.CloseStores != nil {
			err = errors.Join(err, s.options.CloseStores())
		}
		s.closeErr = err
	})
	return s.closeErr
}

// awaitDrainDelay waits until the drain delay has passed, the listener has stopped or ctx has ended.
func (s *Server) awaitDrainDelay(ctx context.Context) {
	delay := time.NewTimer(s.options.DrainDelay)
	defer delay.Stop()
	select {
	case <-delay.C:
	case <-s.done:
	case <-ctx.Done():
	}
}
