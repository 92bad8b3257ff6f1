package server

import (
	"context"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/snsapi"
	"github.com/spillway-mq/spillway/internal/transport/sqsapi"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Reviewer is a rest.Reviewer that also receives the server's records, for reading.
type Reviewer func(ctx context.Context, records meta.Store, change rest.Change) string

// Guard is a rest.Guard that also receives the server's records, for reading.
type Guard func(ctx context.Context, records meta.Store, p rest.Proposal) (conflict string, err error)

// installAPI applies the access settings of o to all later requests. It builds a new handler on the same services and
// swaps it in, so that no request sees a mix of old and new settings. cert is nil without TLS.
func (set *serviceSet) installAPI(o *Options, cert *certificate) {
	d := set.apiDeps
	d.Token, d.Tokens, d.Origins, d.CrossOrigin, d.AllowHost = o.Token, o.Tokens, o.Origins, o.crossOrigin(), o.hostCheck(cert)
	sns := snsapi.ForSystem(set.sys, sqsapi.Deps{
		Authenticate: o.sqsAuthenticator(), NoCooldown: o.SQSNoCooldown, Account: o.AWSAccount, NoGuards: o.TestMode,
	})
	sns.AwaitQueues, sns.DispatchersStopped = o.TestMode, set.triggers.lifetime.Done()
	sns.AcceptUndeliverable = o.TestMode
	d.SQS = sns
	d.Setup = o.setup()
	d.Pprof = o.pprofHandler(set.lifetime)
	if review := o.Review; review != nil {
		d.Review = func(ctx context.Context, change rest.Change) string { return review(ctx, set.records, change) }
	}
	if guard := o.Guard; guard != nil {
		d.Guard = func(ctx context.Context, p rest.Proposal) (string, error) { return guard(ctx, set.records, p) }
	}
	if previous := set.api.Load(); previous != nil {
		d.Replaces = *previous
	}
	set.triggers.managed.Store(new(o.managedScope())) // first, so that no new token finds its triggers suspended
	set.api.Store(new(rest.New(set.sys, d)))
}

// Reload replaces the tokens, keys, origins, hosts and certificate files, and Config.Review and Config.Guard. Requests
// in progress finish with the old settings. Listen, Insecure and whether the server uses TLS do not change.
//
// Errors are Invalid, and then nothing has changed. Reload also rejects settings that would open an API that currently
// requires credentials, so that an accidentally truncated file cannot do that.
func (s *Server) Reload(access Access, review Reviewer, guard Guard) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	previous, o := s.reloaded.Access, s.options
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
	if s.cert != nil {
		if err := s.cert.switchTo(o.TLS); err != nil {
			return err
		}
	}
	s.reloaded = o
	s.services.Load().installAPI(&o, s.cert)
	return nil
}

// ReplaceSecrets gives the server the tokens and keys of access, which must be those of the last Start or Reload with other
// secrets or other valid keys. Unlike Reload it reads no certificate, so it cannot fail. It is not a method, which pkg/local
// would export.
func ReplaceSecrets(s *Server, access Access) {
	s.mu.Lock()
	defer s.mu.Unlock()
	o := s.reloaded
	o.Token, o.Tokens, o.Keys = access.Token, access.Tokens, access.Keys
	o.lockHTTPAPI()
	s.reloaded = o
	s.services.Load().installAPI(&o, s.cert)
}

// Records returns the server's metadata store, for dry runs. Callers must neither write to it nor keep it.
func (s *Server) Records() meta.Store { return s.current().records }
