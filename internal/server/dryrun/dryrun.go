// Package dryrun serves the API on a throwaway copy of a server's records. A management request gets the response that the
// server would give, from the same code, and changes nothing (docs/internals/decisions/0052).
//
// Invariants: the records are only read; no background work runs, and no trigger delivers.
//
// Non-goals: messages. A dry run has no object store, so counts that need a batch's index are estimates.
package dryrun

import (
	"context"
	"net/http"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/engine/trigger"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/overlaymeta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/sqsapi"
)

// Records reads the records of a server. Every meta.Store is one.
type Records = overlaymeta.Base

// NoRecords returns the records of a server that has never started.
func NoRecords() Records { return memmeta.New(nil) }

// Options are the settings of the server that decide whether a management request succeeds.
type Options struct {
	// Retention is as in topics.Deps.
	Retention topics.Retention
	// CheckTrigger is trigger.Hooks.Check; nil accepts every target.
	CheckTrigger func(context.Context, trigger.Config) error
}

// New returns the HTTP and SQS API, without authentication. Later requests see the changes of earlier ones.
func New(records Records, o Options) http.Handler {
	system := system.New(system.Deps{
		Meta: overlaymeta.New(records), Blob: memblob.New(nil, time.Now, memblob.Options{}),
		Retention: o.Retention, Triggers: trigger.Hooks{Check: o.CheckTrigger},
	})
	return rest.New(system, rest.Deps{SQS: sqsapi.Over(system, sqsapi.Deps{Authenticate: sqsapi.Anyone, NoCooldown: true})})
}
