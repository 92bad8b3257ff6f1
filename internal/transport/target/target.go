// Package target delivers the batches of triggers to Lambda functions, webhooks and commands.
//
// Vocabulary: an event is a batch in the JSON that SQS sends to functions; a response is what a handler returns for it.
//
// Invariants: whoever configures a trigger reaches only the private networks and the commands that Options name, and that is
// checked at each delivery. Errors contain no secret, no URL and nothing of a message or a response: they are logged and shown.
//
// Non-goals: claiming, retrying and pacing (internal/engine/trigger); starting processes.
package target

import (
	"context"
	"net/http"
	"net/netip"
	"time"

	"github.com/spillway-mq/spillway/internal/aws/invoke"
	"github.com/spillway-mq/spillway/internal/engine/trigger"
)

// Options say what triggers may call. The zero value allows webhooks at public addresses, over HTTPS.
type Options struct {
	// Lambda returns the client for functions. It is not called until a trigger names one.
	Lambda func() (*invoke.Client, error)
	// Allow are further networks that webhooks may reach, also without TLS.
	Allow []netip.Prefix
	// Commands are what triggers may run, by name.
	Commands map[string]Command
	// BaseURL completes references that are paths.
	BaseURL string
	// Region and Account are named as the source of events.
	Region, Account string
	// StopGrace is for trigger.Hooks.
	StopGrace time.Duration
}

// Targets makes the targets of a process. Safe for concurrent use.
type Targets struct {
	o Options
	// transports are by the scheme of a URL.
	transports map[string]*http.Transport
}

// New prepares targets, without calling any.
func New(o Options) *Targets {
	return &Targets{o: o, transports: map[string]*http.Transport{
		"https": guard{o.Allow, true}.transport(), "http": guard{o.Allow, false}.transport(),
	}}
}

// Target is for trigger.Hooks. Its errors are Invalid.
func (t *Targets) Target(c trigger.Config) (trigger.Target, error) {
	switch {
	case c.Function != "":
		return t.function(c)
	case c.URL != "":
		return t.webhook(c)
	}
	return t.command(c)
}

// Check is for trigger.Hooks: it refuses what Target does, and functions that fail a dry run.
func (t *Targets) Check(ctx context.Context, c trigger.Config) error {
	made, err := t.Target(c)
	if f, ok := made.(*function); ok {
		return f.dryRun(ctx)
	}
	return err
}

// Close closes idle connections.
func (t *Targets) Close() {
	for _, transport := range t.transports {
		transport.CloseIdleConnections()
	}
}
