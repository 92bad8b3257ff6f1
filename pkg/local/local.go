package local

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"path/filepath"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/lib/osfile"
	"github.com/spillway-mq/spillway/internal/lib/promexport"
	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/signedurl"
	"github.com/spillway-mq/spillway/internal/store/copyhold"
	"github.com/spillway-mq/spillway/internal/store/diskspace"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/primary"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The defaults of Options.Listen and Options.Dir.
const (
	DefaultListen = server.DefaultListen
	DefaultDir    = "./spillway-data"
)

// Options configure a server. The zero value runs one with the defaults.
type Options struct {
	// Dir is the data folder, which is created if it does not exist. Empty means DefaultDir.
	Dir string
	// Listen is host:port; port 0 picks a free port. Empty means DefaultListen. A non-loopback address is rejected
	// without Token, Tokens, Keys or Insecure.
	Listen string
	// Token is a bearer token with all rights, and Tokens are tokens with rights of their own. If there is any token,
	// every request to the HTTP API needs one, except /healthz, /readyz and presigned URLs.
	Token  string
	Tokens []Token
	// Keys are the access keys that may call the SQS API. A server with tokens but no keys rejects all SQS requests.
	Keys Keys
	// TLS enables HTTPS. The files are read again for each new connection, so they can be renewed at any time.
	TLS TLS
	// Prepare, if not nil, may call the API without a token, before any other request is served and before background
	// jobs start. If it fails, so does Start. The handler stays usable until Close.
	Prepare func(api http.Handler) error
	// Review, if not nil, examines each successful management request, except those made with the handler of Prepare.
	Review Reviewer
	// Guard, if not nil, can reject a management request of a token with prefixes before it is executed.
	Guard Guard
	// ShareRecords lets ReadRecords work while the server runs. The server then keeps a file with its address in Dir.
	ShareRecords bool
	// Insecure confirms that access is restricted some other way, by a firewall or a proxy.
	Insecure bool
	// Origins are the origins that CORS allows, such as "https://example.com", or "*" for all.
	Origins []string
	// Hosts are additional names allowed in the Host header: "queue.example.com", "*.example.com", or "*" for all. The
	// header is checked if Hosts is not empty, or if the server has no token, no Keys and no Insecure.
	Hosts []string
	// PublicURL is where clients reach the server through a proxy, such as "https://example.com/mq". Presigned URLs,
	// queue URLs and the links of SNS begin with it, and the proxy may remove the path prefix or pass it on. Empty
	// means the address that each client used.
	PublicURL string
	// TrustedProxies are the networks whose X-Forwarded-Proto and X-Forwarded-For headers count. Empty means loopback.
	TrustedProxies []netip.Prefix
	// BaseURL begins new URLs if PublicURL is empty. Prefer PublicURL, which also covers a path prefix in requests, and
	// existing SNS subscriptions.
	BaseURL string
	// DrainDelay is how long Close keeps serving while /readyz returns 503, so that load balancers can notice. It is
	// at most 10 minutes.
	DrainDelay time.Duration
	// MemoryBudget is the memory in bytes that large requests and responses share, at least 32 MiB. With 0, it is a quarter
	// of GOMEMLIMIT, or 128 MiB if that is not set. A container's limit is ignored, because that memory belongs to the application.
	MemoryBudget int64
	// CommitInterval is the shortest time between two commits of a topic or subscription while three or more requests
	// overlap. It saves store calls at the price of latency. With 0, only requests that arrive during a commit share the
	// next one.
	CommitInterval time.Duration
	// ProducerLinger, at most 1 second, asks producers to let each batch wait this long for more messages, which saves
	// requests. With 0, nothing is announced.
	ProducerLinger time.Duration
	// Console serves the web console at /console/, and redirects browsers there from /. The page itself needs no token,
	// and calls the API with the one that its user enters.
	Console bool
	// TestMode runs a server for tests, on which nothing is durable. It keeps all data in memory, and Server.Reset discards
	// the data and calls Prepare again. It implies SQSNoCooldown, lets triggers and SNS subscribers have loopback
	// addresses, makes SNS's Publish return after its messages are in the subscribed queues, and serves the health and
	// reset paths of emulators. The same sequential requests give the same order of messages. Mail and SMS subscribers are
	// accepted, and get nothing. Functions are invoked only if the client of Triggers.Lambda has an endpoint, and with dummy
	// credentials instead of the client's. Dir is not used, but must be missing or empty.
	TestMode bool
	// SQSNoCooldown lifts the 60 seconds that SQS requires between two purges, and between deleting and creating a
	// queue.
	SQSNoCooldown bool
	// AWSAccount is the account ID in the URLs and ARNs of the SQS and SNS APIs, which then refuse those of other accounts
	// outside test mode. The default is 000000000000, and refuses none.
	AWSAccount string
	// Triggers configures the targets that triggers may call.
	Triggers TriggerOptions
	// Retention applies to topics that are created without one. The zero value keeps all messages.
	Retention Retention
	// MaxBacklogBytes is the backlog limit of topics that are created without one. 0 means no limit.
	MaxBacklogBytes int64
	// Logger receives the server's log. Nil discards it.
	Logger *slog.Logger
	// Version is the label of the metric spillway_build_info.
	Version string
	// DiskReserve is the free space, in bytes, below which new messages are refused, so that consuming and deleting
	// still work. 0 means a fifth of the volume, up to 256 MiB. A negative value means no reserve. It must be
	// smaller than the volume.
	DiskReserve int64
	// Backup ships the changes of the folder to a bucket. Close then waits for the last ones, for as long as its context
	// allows but at least three seconds, and fails if they were not shipped.
	Backup ContinuousBackup
	// Pprof, if not nil, serves the paths below /debug/pprof/ to tokens that have the right admin and no prefixes. A server
	// without tokens must listen on a loopback address, and rejects such requests from proxies and web pages.
	Pprof http.Handler
}

// Config returns the options that do not concern the data folder.
func (o *Options) Config() server.Config {
	return server.Config{
		Access: server.Access{
			Listen: o.Listen, Token: o.Token, Tokens: o.Tokens, Keys: o.Keys, TLS: o.TLS,
			Insecure: o.Insecure, Origins: o.Origins, Hosts: o.Hosts,
		},
		PublicURL: o.PublicURL, TrustedProxies: o.TrustedProxies,
		BaseURL: o.BaseURL, Prepare: o.Prepare, Review: o.Review, Guard: o.Guard, DrainDelay: o.DrainDelay, CommitInterval: o.CommitInterval,
		SQSNoCooldown: o.SQSNoCooldown, Triggers: o.Triggers, Retention: o.Retention, Logger: o.Logger, Version: o.Version,
		ProducerLinger: o.ProducerLinger, Console: o.Console, AWSAccount: o.AWSAccount, MaxBacklogBytes: o.MaxBacklogBytes, Pprof: o.Pprof,
		TestMode: o.TestMode, MemoryBudget: o.MemoryBudget,
	}
}

// Server is a running server. It is safe for concurrent use.
//
// URL returns its address and Close shuts it down gracefully. Done and Err report a failure of the listener, Reload
// replaces its credentials, and Meter counts its store operations. Reset discards the data of a server in test mode.
type Server struct {
	*server.Server
	stores *stores // nil in test mode
}

// Dir returns the data folder, or "" in test mode.
func (s *Server) Dir() string {
	if s.stores == nil {
		return ""
	}
	return s.stores.paths.dir
}

// Start opens the data folder and serves until Close. ctx bounds only the start. It stamps the folder with this
// version's format, after which older versions refuse it.
//
// Errors are *queue.Error: Invalid for invalid options or a newer format; Unavailable if another process uses the folder or the
// address; Denied, Full or Corrupt if the folder cannot be opened; Exists if the bucket of Options.Backup has another folder's backup,
// or newer changes. With an empty folder, Start waits until that bucket can be read.
func Start(ctx context.Context, o Options) (*Server, error) { return start(ctx, o, nil) }

// start serves on listener, or on a socket at o.Listen if listener is nil.
func start(ctx context.Context, o Options, listener net.Listener) (*Server, error) {
	if o.Dir == "" {
		o.Dir = DefaultDir
	}
	if o.Listen == "" {
		o.Listen = DefaultListen
	}
	config := o.Config()
	if err := cmp.Or(config.Validate(), o.Backup.validate(o.TestMode)); err != nil {
		return nil, err // before a folder is created
	}
	if o.TestMode {
		return startInTestMode(ctx, o, listener)
	}
	if err := validateDiskReserve(o.Dir, o.DiskReserve); err != nil {
		return nil, err
	}
	shipping, err := prepareShipping(ctx, &o)
	if err != nil {
		return nil, err
	}
	disk := diskspace.New(o.Dir, diskspace.Options{Reserve: o.DiskReserve, Marker: filepath.Join(o.Dir, shortageName)})
	opened := &stores{disk: disk, logger: o.Logger, shipping: shipping, incarnation: primary.NewIncarnation()}
	if err := opened.open(o.Dir, false); err != nil {
		if shipping != nil && queue.Is(err, queue.KindCorrupt) {
			shipping.logger.Error("the data folder is damaged; to continue from its backup, run spillway restore with the URL of --backup-to and an empty folder")
		}
		return nil, errors.Join(err, opened.close())
	}
	for _, d := range opened.meta.RecoveryReport().Discarded {
		if o.Logger != nil {
			o.Logger.Warn("the last commits were discarded; "+discardedEffect, "file", d.File, "reason", d.Reason)
		}
	}
	if err := opened.checkFolders(); err != nil {
		return nil, errors.Join(err, opened.close())
	}
	osfile.WarnIfExposed(o.Logger, opened.paths.key)
	osfile.WarnIfExposed(o.Logger, opened.paths.meta) // it has the secrets of webhooks
	swept, err := record.FindSweptUntil(ctx, opened.meta, queue.MillisOf(time.Now()))
	if err != nil {
		return nil, errors.Join(err, opened.close())
	}
	hold := copyhold.New(copyhold.CheckFolder(absolute(o.Dir)), time.Now)
	if verdict, _ := hold.Verdict(ctx); verdict.Holds() && o.Logger != nil { // the dispatchers log an error
		o.Logger.Warn("triggers, SNS deliveries and outboxes are held back, because "+verdict.Reason, "resume_with", verdict.Command)
	}
	signer := signedurl.NewSigner(opened.key)
	options := server.Options{
		Config: config, Meta: opened.meta, Blob: opened.objects(), Presigner: signer, Targets: catalog.LocalTargets(), PayloadsSweptUntil: swept,
		Ready: opened.ready, StoreMetrics: promexport.CollectorFunc(opened.collect), CloseStores: opened.shutDown,
		Hold: hold, Listener: listener, Disk: opened.disk, Deployment: server.DeploymentID(opened.key[:]),
		Objects:     func(objects blob.Store) http.Handler { return signedurl.Handler(objects, signer, time.Now) },
		Maintenance: &server.Maintenance{Records: opened.meta, Folder: absolute(o.Dir), File: objectPaths(o.Dir), Backup: opened.backup},
	}
	options.Listening = func(ctx context.Context) error {
		return server.StampFormat(ctx, opened.meta, cmp.Or(o.Logger, slog.New(slog.DiscardHandler)))
	}
	if shipping != nil {
		options.StoreProblems, options.ContinuousBackup = shipping.problems, true
	}
	options.Incarnation, options.IntactPrimaries = opened.incarnation, opened.readStops()
	var sharing *recordSharing
	if o.ShareRecords {
		sharing = newRecordSharing(o.Dir, opened.meta)
		options.Intercept = sharing.intercept
		options.CloseStores = func(ctx context.Context) error { return errors.Join(sharing.withdraw(), opened.shutDown(ctx)) }
	}
	running, err := server.Start(ctx, options)
	if err != nil {
		return nil, errors.Join(err, opened.close())
	}
	if err := shipping.start(opened); err != nil {
		return nil, errors.Join(err, running.Close(ctx))
	}
	if sharing != nil {
		// A full disk must not keep the server from starting, because the server is needed to free space.
		if err := sharing.publish(running.URL()); err != nil && o.Logger != nil {
			o.Logger.Warn("serve --check cannot compare a configuration with the data while this server runs", "error", err)
		}
	}
	return &Server{Server: running, stores: opened}, nil
}
