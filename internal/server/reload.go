package server

import (
	"context"
	"net/http"
	"sync"
	"sync/atomic"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/snsapi"
	"github.com/spillway-mq/spillway/internal/transport/sqsapi"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Reviewer is a rest.Reviewer that also receives the server's records, for reading.
type Reviewer func(ctx context.Context, records meta.Store, change rest.Change) string

// Guard is a rest.Guard that also receives the server's records, for reading.
type Guard func(ctx context.Context, records meta.Store, p rest.Proposal) (conflict string, err error)

// reloadableAPI serves the API with the current access settings. A reload builds a new handler on the same services and
// swaps it in, so that no request sees a mix of old and new settings.
type reloadableAPI struct {
	system *system.System
	// fixed has the dependencies that no reload changes.
	fixed   rest.Deps
	records meta.Store
	cert    *certificate // nil without TLS
	handler atomic.Pointer[http.Handler]

	mu     sync.Mutex // serializes reloads, and guards access
	access Access
}

// ServeHTTP implements http.Handler.
func (api *reloadableAPI) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	(*api.handler.Load()).ServeHTTP(w, r)
}

// install applies the access settings of o to all later requests.
func (api *reloadableAPI) install(o *Options) {
	d := api.fixed
	d.Token, d.Tokens, d.Origins, d.CrossOrigin, d.AllowHost = o.Token, o.Tokens, o.Origins, o.crossOrigin(), o.hostCheck(api.cert)
	d.SQS = snsapi.ForSystem(api.system, sqsapi.Deps{Authenticate: o.sqsAuthenticator(), NoCooldown: o.SQSNoCooldown, Account: o.AWSAccount})
	if review := o.Review; review != nil {
		d.Review = func(ctx context.Context, change rest.Change) string { return review(ctx, api.records, change) }
	}
	if guard := o.Guard; guard != nil {
		d.Guard = func(ctx context.Context, p rest.Proposal) (string, error) { return guard(ctx, api.records, p) }
	}
	if previous := api.handler.Load(); previous != nil {
		d.Replaces = *previous
	}
	api.access = o.Access
	api.handler.Store(new(rest.New(api.system, d)))
}

// Reload replaces the tokens, keys, origins, hosts and certificate files, and Config.Review and Config.Guard. Requests
// in progress finish with the old settings. Listen, Insecure and whether the server uses TLS do not change.
//
// Errors are Invalid, and then nothing has changed. Reload also rejects settings that would open an API that currently
// requires credentials, so that an accidentally truncated file cannot do that.
func (s *Server) Reload(access Access, review Reviewer, guard Guard) error {
	api := s.api
	api.mu.Lock()
	defer api.mu.Unlock()
	previous, o := api.access, s.options
	access.Listen, access.Insecure = previous.Listen, previous.Insecure
	if (access.TLS == TLS{}) != (previous.TLS == TLS{}) {
		access.TLS = previous.TLS
	}
	o.Access, o.Review, o.Guard = access, review, guard
	if err := o.Validate(); err != nil {
		return err
	}
	o.lockHTTPAPI()
	if !o.hasTokens() && (previous.hasTokens() || len(previous.Keys) > 0 && len(o.Keys) == 0) {
		return &queue.Error{
			Kind:    queue.KindInvalid,
			Message: "the new settings would let anyone call the server; restart it to remove its last token or key",
		}
	}
	if api.cert != nil {
		if err := api.cert.switchTo(o.TLS); err != nil {
			return err
		}
	}
	api.install(&o)
	return nil
}

// Records returns the server's metadata store, for dry runs. Callers must not write to it.
func (s *Server) Records() meta.Store { return s.api.records }
