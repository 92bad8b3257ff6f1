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

	"github.com/spillway-mq/spillway/internal/engine/delay"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/jobs"
	"github.com/spillway-mq/spillway/internal/jobs/compact"
	"github.com/spillway-mq/spillway/internal/lib/notify"
	"github.com/spillway-mq/spillway/internal/lib/parquet"
	"github.com/spillway-mq/spillway/internal/lib/tasks"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/lease"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/sqsapi"
	"github.com/spillway-mq/spillway/internal/transport/target"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Config holds the settings of a server that do not depend on its storage. The command line fills it in, and pkg/local
// and package fleet pass it on unchanged.
type Config struct {
	Access
	// BaseURL completes presigned URLs that are paths. If it is empty, the address that the client used does.
	BaseURL string
	// Prepare, if not nil, may call the API without a token, before any other request is served and before background
	// jobs start. If it fails, so does Start. The handler stays usable until Close.
	Prepare func(api http.Handler) error
	// Review, if not nil, examines each successful management request, except those made with the handler of Prepare.
	Review Reviewer
	// Guard, if not nil, can reject a management request of a token with prefixes before it is executed.
	Guard Guard
	// DrainDelay is how long a stopping server keeps serving while /readyz returns 503, so that load balancers can
	// notice. It is between 0 and MaxDrainDelay.
	DrainDelay time.Duration
	// SQSNoCooldown is passed on as sqsapi.Deps.NoCooldown.
	SQSNoCooldown bool
	// Triggers configures the targets that triggers may call.
	Triggers target.Options
	// Retention applies to topics that are created without one.
	Retention topics.Retention
	// Logger may be nil.
	Logger *slog.Logger
	// Version is the label of the metric spillway_build_info.
	Version string
}

// Validate returns an Invalid error if Start would reject the configuration.
func (c *Config) Validate() error {
	if err := c.Access.Validate(); err != nil {
		return err
	}
	if c.DrainDelay < 0 || c.DrainDelay > MaxDrainDelay {
		return queue.Invalid("drain_delay", MaxDrainDelay.Seconds(), "must be 0 to %s seconds", queue.Plain(MaxDrainDelay.Seconds()))
	}
	return nil
}

// Options are a configuration and the storage to serve. Listen, Meta, Blob and Presigner are required.
type Options struct {
	Config
	Meta      meta.Store
	Blob      blob.Store
	Presigner blob.Presigner
	// Fleet reports that other processes use the same stores, and that each store call costs money. One process at a
	// time then runs the background jobs for all of them.
	Fleet bool
	// PayloadsSweptUntil, CacheBytes and Targets are passed on to system.Deps. A fleet ignores PayloadsSweptUntil.
	PayloadsSweptUntil queue.Millis
	CacheBytes         int64
	Targets            topics.Targets
	// Objects returns the handler for presigned URLs, for an object store that cannot serve them itself. It receives
	// the metered store. Nil means that presigned URLs point elsewhere.
	Objects func(blob.Store) http.Handler
	// Ready returns an error while the stores are known not to work. It is called for every GET /readyz, so it must not
	// make store calls. Nil means always ready.
	Ready func() error
	// StoreMetrics collects the stores' own metrics. It may be nil.
	StoreMetrics prometheus.Collector
	// Maintenance, if not nil, enables POST /fsck and POST /backup.
	Maintenance *Maintenance
	// Intercept, if not nil, wraps the API, outside its authentication.
	Intercept func(api http.Handler) http.Handler
	// CloseStores, if not nil, is called after the last request has finished.
	CloseStores func() error
}

// MaxDrainDelay bounds Config.DrainDelay.
const MaxDrainDelay = 10 * time.Minute

const (
	// headerTimeout and idleTimeout bound how long a silent connection stays open.
	headerTimeout = 10 * time.Second
	idleTimeout   = 2 * time.Minute
	// maxHeaderBytes bounds the headers of one call.
	maxHeaderBytes = 64 << 10
)

// Server is a running server. Safe for concurrent use.
type Server struct {
	o     Options
	url   string
	cert  *certificate // nil without TLS
	http  *http.Server
	api   *reloadableAPI
	meter *meter.Meter

	draining atomic.Bool
	hub      *notify.Hub
	triggers *dispatching
	// stop ends the background; done is closed when the listener has ended.
	stop       context.CancelFunc
	background sync.WaitGroup
	tasks      tasks.Group
	done       chan struct{}
	serveErr   error // set before done is closed
	closing    sync.Once
	closeErr   error
}

// Start listens, and serves until Close. ctx bounds the start only. If it fails the stores are left open.
//
// Errors are *queue.Error: Invalid for options that are refused; Unavailable if another process has the
// address.
func Start(ctx context.Context, o Options) (*Server, error) {
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	if err := o.Validate(); err != nil {
		return nil, err
	}
	o.closeOwnAPI()
	cert, err := o.TLS.open(o.Logger)
	if err != nil {
		return nil, err
	}
	listener, err := (&net.ListenConfig{}).Listen(ctx, "tcp", o.Listen)
	if err != nil {
		return nil, &queue.Error{Op: "listen", Subject: o.Listen, Kind: queue.KindUnavailable, Message: "cannot listen there", Err: err}
	}
	s := &Server{o: o, url: "http://" + listener.Addr().String(), cert: cert, meter: meter.New(), done: make(chan struct{})}
	if listener = boundConnections(listener); cert != nil {
		s.url, listener = "https://"+listener.Addr().String(), cert.secure(listener)
	}
	if err := s.serve(listener); err != nil {
		s.stop()
		_ = listener.Close()
		_ = s.tasks.Wait(ctx)
		return nil, err
	}
	return s, nil
}

// serve assembles everything above the stores and begins to answer.
func (s *Server) serve(listener net.Listener) error {
	base, cancel := context.WithCancel(context.Background())
	s.stop, s.triggers = cancel, newDispatching(&s.o, s.url)
	objects, schedule, ids := s.meter.Blob(s.o.Blob), delay.NewDueTracker(), queue.NewIDs(nil)
	records := s.meter.Meta(s.o.Meta)
	woken := make(chan struct{}, 1)
	var leases *lease.Keeper
	var later func(func())
	if s.o.Fleet { // and its stores are far away: on embedded ones a roll takes no longer than a commit
		leases, later = lease.New(records, ids, time.Now), s.tasks.Go
	}
	drops, counted := newRetention(), newCounts(&s.o, records, objects)
	system := system.New(system.Deps{
		Produced: counted.traffic.produced, Finished: counted.traffic.finished, Triggers: s.triggers.hooks(),
		Dropped: drops.dropped, Files: func(w io.Writer) compact.FileWriter { return parquet.NewWriter(w) },
		Meta: records, Blob: objects, Presigner: s.o.Presigner, IDs: ids, Logger: s.o.Logger, CacheBytes: s.o.CacheBytes,
		PayloadsSweptUntil: s.o.PayloadsSweptUntil, DueTracker: schedule,
		PaidRequests: s.o.Fleet, Targets: s.o.Targets, Retention: s.o.Retention, Background: later, Wake: func() {
			select {
			case woken <- struct{}{}:
			default: // it will look
			}
		},
	})
	s.hub = system.Hub
	if s.o.Prepare != nil {
		sqs := sqsapi.Over(system, sqsapi.Deps{Authenticate: sqsapi.Anyone, NoCooldown: true})
		if err := s.o.Prepare(rest.New(system, rest.Deps{SQS: sqs, Logger: slog.New(slog.DiscardHandler)})); err != nil {
			return err
		}
	}
	metrics := newMetrics(s.meter, s.o.StoreMetrics, s.oldestAge(system.MessageAge), s.o.Version)
	grown := &growth{s: s, topics: system.Topics, began: time.Now()}
	metrics.registry.MustRegister(counted, grown, drops.messages, drops.bytes, drops.unread, s.triggers.calls)
	s.background.Go(func() { grown.announce(base) })
	around := rest.Deps{BodyBytes: bodyBytes(), BaseURL: s.o.BaseURL, Observe: metrics.observe, Ready: s.ready, Metrics: metrics.handler()}
	if s.o.Objects != nil {
		around.Objects = s.o.Objects(objects)
	}
	if s.o.Maintenance != nil {
		around.Check = s.o.Maintenance.handler(base, system)
		around.Backup = s.o.Maintenance.backups(base, s.o.Logger)
	}
	s.api = &reloadableAPI{system: system, fixed: around, records: records, cert: s.cert}
	s.api.install(&s.o)
	handler := http.Handler(s.api)
	if s.o.Intercept != nil {
		handler = s.o.Intercept(handler)
	}
	s.http = &http.Server{
		Handler:           s.closeWhenDraining(handler),
		ReadHeaderTimeout: headerTimeout, IdleTimeout: idleTimeout, MaxHeaderBytes: maxHeaderBytes,
		ErrorLog: slog.NewLogLogger(s.o.Logger.Handler(), slog.LevelDebug),
	}
	worker := jobs.New(jobs.Deps{
		Schedules: system.Schedules,
		Delay:     system.Delay, Compact: system.Compact, Scale: system.Scale, OnScale: metrics.led, ScaleRequests: woken, DelayTimer: schedule, Leases: leases, Logger: s.o.Logger,
		Redrive: system.Redrive,
	})
	s.background.Go(func() { worker.Run(base) })
	go s.triggers.run(base, system.Triggers)
	go func() {
		defer close(s.done)
		if err := s.http.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
			s.serveErr = fmt.Errorf("serve %s: %w", listener.Addr(), err)
		}
	}()
	return nil
}

// defaultMemory is what the process may use if GOMEMLIMIT does not say.
const defaultMemory = 512 << 20

// bodyBytes is how many bytes of large requests and responses may be in memory at once: a quarter of all, since each is
// there twice at most, in the form of the call and that of the store, and garbage takes as much again.
func bodyBytes() int64 {
	limit := debug.SetMemoryLimit(-1) // only asks
	if limit == math.MaxInt64 {
		limit = defaultMemory
	}
	return max(limit/4, queue.MaxClaimBytes)
}

// closeWhenDraining closes each connection after its answer once the server is draining: otherwise one that a client or a
// load balancer keeps would be closed during its next call.
func (s *Server) closeWhenDraining(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if s.draining.Load() {
			w.Header().Set("Connection", "close")
		}
		next.ServeHTTP(w, r)
	})
}

// ready answers /readyz: an error from the moment that Close is called, and while the stores are known to refuse writes.
func (s *Server) ready(context.Context) error {
	if s.draining.Load() {
		return &queue.Error{Op: "serve", Kind: queue.KindUnavailable, Message: "the server is stopping"}
	}
	if s.o.Ready == nil {
		return nil
	}
	return s.o.Ready()
}

// URL is where the server answers: "http://127.0.0.1:8080".
func (s *Server) URL() string { return s.url }

// Meter counts the operations on the stores since the start.
func (s *Server) Meter() meter.Snapshot { return s.meter.Snapshot() }

// Done is closed when the server no longer answers, after Close or a failure; Err then says why.
func (s *Server) Done() <-chan struct{} { return s.done }

// Err is the failure that ended the server; nil while it runs and after Close.
func (s *Server) Err() error {
	select {
	case <-s.done:
		return s.serveErr
	default:
		return nil
	}
}

// Close shuts the server down gracefully. It is no longer ready, and answers for the drain delay, closing each connection
// after its answer. Then it stops listening, long polls return empty, calls in progress get their answers, and the stores
// are closed. If ctx ends first, the remaining calls are aborted. Calling Close again waits for the first call's outcome.
func (s *Server) Close(ctx context.Context) error {
	s.closing.Do(func() {
		s.draining.Store(true)
		s.stop()
		s.linger(ctx)
		<-s.triggers.done // within seconds, in which handlers can still produce, and fetch bodies
		s.hub.Close()
		err := s.http.Shutdown(ctx)
		if err != nil {
			err = errors.Join(err, s.http.Close())
		}
		<-s.done
		s.background.Wait()
		err = errors.Join(err, s.tasks.Wait(ctx))
		if s.o.CloseStores != nil {
			err = errors.Join(err, s.o.CloseStores())
		}
		s.closeErr = err
	})
	return s.closeErr
}

// linger waits for the drain delay, or until the server can no longer be called.
func (s *Server) linger(ctx context.Context) {
	delay := time.NewTimer(s.o.DrainDelay)
	defer delay.Stop()
	select {
	case <-delay.C:
	case <-s.done:
	case <-ctx.Done():
	}
}
