package local

import (
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"net/http"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/fileblob"
	"github.com/spillway-mq/spillway/internal/store/blob/signedurl"
	"github.com/spillway-mq/spillway/internal/store/meta/boltmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/sqsauth"
	"github.com/spillway-mq/spillway/internal/transport/target"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// DefaultListen is where a server listens unless told otherwise; DefaultDir where its data is.
const (
	DefaultListen = server.DefaultListen
	DefaultDir    = "./spillway-data"
)

// Options configure a server; the zero value runs one with the defaults.
type Options struct {
	// Dir is the data folder, made if it does not exist; empty means DefaultDir.
	Dir string
	// Listen is host and port; port 0 takes a free one. Empty means DefaultListen. An address
	// that is not a loopback one is refused without Token or Insecure.
	Listen string
	// Token, Tokens, Keys, TLS, Prepare, Review and Guard are as in server.Options.
	Token   string
	Tokens  []rest.Token
	Keys    sqsauth.Keys
	TLS     server.TLS
	Prepare func(api http.Handler) error
	Review  server.Reviewer
	Guard   server.Guard
	// ShareRecords lets ReadRecords work while the server runs. For that the server keeps a file with its address in the folder.
	ShareRecords bool
	// Insecure confirms that access is restricted some other way, by a firewall or a proxy.
	Insecure bool
	// Origins and Hosts are as in server.Access.
	Origins []string
	Hosts   []string
	// BaseURL completes presigned URLs; empty means the address that each caller used.
	BaseURL string
	// DrainDelay is as in server.Options.
	DrainDelay time.Duration
	// SQSNoCooldown is as in server.Options.
	SQSNoCooldown bool
	// Triggers say what triggers may call.
	Triggers target.Options
	// Retention is as in topics.Deps.
	Retention topics.Retention
	// Logger may be nil.
	Logger *slog.Logger
	// Version is a label of the metrics.
	Version string
}

// Config returns the options that do not concern the data folder.
func (o *Options) Config() server.Config {
	return server.Config{
		Access: server.Access{
			Listen: o.Listen, Token: o.Token, Tokens: o.Tokens, Keys: o.Keys, TLS: o.TLS,
			Insecure: o.Insecure, Origins: o.Origins, Hosts: o.Hosts,
		},
		BaseURL: o.BaseURL, Prepare: o.Prepare, Review: o.Review, Guard: o.Guard, DrainDelay: o.DrainDelay,
		SQSNoCooldown: o.SQSNoCooldown, Triggers: o.Triggers, Retention: o.Retention, Logger: o.Logger, Version: o.Version,
	}
}

// Server is a running server. Safe for concurrent use.
type Server struct {
	*server.Server
	stores *stores
}

// Dir is the data folder.
func (s *Server) Dir() string { return s.stores.at.dir }

// Start opens the data folder and serves until Close. ctx bounds the start only.
//
// Errors are *queue.Error: Invalid for options that are refused; Unavailable if another process has
// the folder or the address; Denied, Full and Corrupt as the drivers say.
func Start(ctx context.Context, o Options) (*Server, error) {
	if o.Dir == "" {
		o.Dir = DefaultDir
	}
	if o.Listen == "" {
		o.Listen = DefaultListen
	}
	config := o.Config()
	if err := config.Validate(); err != nil {
		return nil, err // before a folder is made
	}
	opened := new(stores)
	if err := opened.open(o.Dir, false); err != nil {
		return nil, errors.Join(err, opened.close())
	}
	swept, err := record.FindSweptUntil(ctx, opened.meta, queue.MillisOf(time.Now()))
	if err != nil {
		return nil, errors.Join(err, opened.close())
	}
	signer := signedurl.NewSigner(opened.key)
	options := server.Options{
		Config: config, Meta: opened.meta, Blob: opened.files, Presigner: signer, Targets: topics.LocalTargets(), PayloadsSweptUntil: swept,
		Ready: opened.meta.Ready, StoreMetrics: figures{opened}, CloseStores: opened.close,
		Objects:     func(objects blob.Store) http.Handler { return signedurl.Handler(objects, signer, time.Now) },
		Maintenance: &server.Maintenance{Records: opened.meta, Folder: absolute(o.Dir), File: fileIn(o.Dir), Backup: opened.backup},
	}
	var sharing *recordSharing
	if o.ShareRecords {
		sharing = newRecordSharing(o.Dir, opened.meta)
		options.Intercept = sharing.intercept
		options.CloseStores = func() error { return errors.Join(sharing.withdraw(), opened.close()) }
	}
	running, err := server.Start(ctx, options)
	if err != nil {
		return nil, errors.Join(err, opened.close())
	}
	if sharing != nil {
		// A full disk must not keep the server down: it is needed to free space.
		if err := sharing.publish(running.URL()); err != nil && o.Logger != nil {
			o.Logger.Warn("serve --check cannot compare a configuration with the data while this server runs", "error", err)
		}
	}
	return &Server{Server: running, stores: opened}, nil
}

// stores are the parts of a data folder, open.
type stores struct {
	at    layout
	files *fileblob.Store
	meta  *boltmeta.Store
	key   [signedurl.KeyBytes]byte
}

// open opens or makes them, or only reads them. After an error close closes what was opened.
func (s *stores) open(dir string, readOnly bool) (err error) {
	at := layoutOf(dir)
	s.at = at
	if err := at.checkUsed(); err != nil {
		return err
	}
	// First, as it makes the folders, durably.
	if s.files, err = fileblob.Open(at.objects, time.Now, fileblob.Options{ReadOnly: readOnly}); err != nil {
		return err
	}
	if s.meta, err = boltmeta.Open(at.meta, boltmeta.Options{ReadOnly: readOnly}); err != nil {
		return err
	}
	if readOnly {
		return nil
	}
	s.key, err = signedurl.LoadOrCreateKey(at.key, rand.Reader)
	return err
}

func (s *stores) close() error {
	var errs []error
	if s.meta != nil {
		errs = append(errs, s.meta.Close())
	}
	if s.files != nil {
		errs = append(errs, s.files.Close())
	}
	return errors.Join(errs...)
}
