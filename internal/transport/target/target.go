// Package target delivers the batches of triggers to Lambda functions, webhooks and commands. A batch is sent as an
// event in the JSON format that SQS uses for Lambda functions, and the handler's response may name failed messages.
// The subscribers of SNS topics, which are queues, functions and HTTP endpoints, receive SNS's formats instead (sns*.go).
//
// Invariants:
//   - A trigger can reach only the private networks and the commands that Options list. This is checked on each
//     delivery.
//   - Errors contain no secret, no URL, and no part of a message or a response, because they are logged and shown to
//     users.
//
// Claiming, retrying and pacing are the job of internal/features/trigger. The caller supplies the functions that start
// commands.
package target

import (
	"context"
	"net/http"
	"net/netip"
	"time"

	"github.com/spillway-mq/spillway/internal/aws/invoke"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/transport/snsmsg"
)

// Options determine what triggers may call. The zero value allows HTTPS webhooks at public addresses.
type Options struct {
	// Lambda returns the client for invoking functions. It is not called until a trigger names a function.
	Lambda func() (*invoke.Client, error)
	// Allow lists further networks that webhooks may reach, with or without TLS.
	Allow []netip.Prefix
	// Commands are the commands that triggers may run, by name.
	Commands map[string]Command
	// BaseURL is prepended to body references whose URL is only a path.
	BaseURL string
	// SNSLinkURL, if set, replaces the address that each SNS subscription has stored for its links. A server sets it to
	// its public URL.
	SNSLinkURL string
	// SNSCertificateURL, if set, replaces the server's address in the SigningCertURL of SNS notifications.
	SNSCertificateURL string
	// Region and Account appear in the source ARN of events.
	Region, Account string
	// StopGrace is passed on to trigger.Hooks.
	StopGrace time.Duration
}

// Targets creates the targets of a process. It is safe for concurrent use.
type Targets struct {
	o Options
	// transports are keyed by URL scheme.
	transports map[string]*http.Transport
	keyring    snsmsg.Keyring
}

// New returns a Targets. It makes no network request.
func New(o Options) *Targets {
	return &Targets{o: o, transports: map[string]*http.Transport{
		"https": guard{o.Allow, true}.transport(), "http": guard{o.Allow, false}.transport(),
	}}
}

// Target implements trigger.Hooks.Target. Its errors are of KindInvalid.
func (t *Targets) Target(c trigger.Config) (trigger.Target, error) {
	switch {
	case c.Function != "":
		return t.function(c)
	case c.URL != "":
		return t.webhook(c)
	case c.SNS.Endpoint != "":
		return t.subscriber(c.SNS)
	}
	return t.command(c)
}

// Check implements trigger.Hooks.Check. It rejects the configs that Target rejects, and functions that fail a dry run.
func (t *Targets) Check(ctx context.Context, c trigger.Config) error {
	target, err := t.Target(c)
	switch target := target.(type) {
	case *function:
		return target.dryRun(ctx)
	case *functionSubscriber:
		return target.function.dryRun(ctx)
	}
	return err
}

// ReadTimeout implements trigger.Hooks.ReadTimeout.
func (t *Targets) ReadTimeout(ctx context.Context, function string, _ bool) trigger.FunctionTimeout {
	f, err := t.openFunction(function)
	if err != nil {
		return trigger.FunctionTimeout{Failure: err.Error()}
	}
	return f.readTimeout(ctx)
}

// Close closes idle connections.
func (t *Targets) Close() {
	for _, transport := range t.transports {
		transport.CloseIdleConnections()
	}
}
