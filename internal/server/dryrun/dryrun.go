// Package dryrun serves the API on a throwaway overlay of a server's records. A management request gets the response
// that the server would send, from the same code, but changes nothing.
//
// The records are only read. No background task runs, and no trigger delivers. A dry run has no access to the object
// store, so it cannot read messages, and counts that need a batch's index are estimates.
package dryrun

import (
	"context"
	"net/http"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/overlaymeta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/snsapi"
)

// Records reads the records of a server. Every meta.Store implements it.
type Records = overlaymeta.Base

// NoRecords returns the records of a server that has never started.
func NoRecords() Records { return memmeta.New(nil) }

// Options are the settings of the server that decide whether a management request succeeds.
type Options struct {
	// Retention applies to topics that are created without one.
	Retention topics.Retention
	// MaxBacklogBytes is the backlog limit of topics that are created without one.
	MaxBacklogBytes int64
	// CheckTrigger validates the target of a trigger. Nil accepts every target.
	CheckTrigger func(context.Context, trigger.Config) error
	// ReadTimeout is as in trigger.Hooks. Without it, a trigger that has taken its function's timeout keeps it.
	ReadTimeout func(ctx context.Context, function string, needed bool) trigger.FunctionTimeout
}

// New returns the HTTP and SQS API, without authentication. Later requests see the changes of earlier ones.
func New(records Records, o Options) http.Handler { return On(overlaymeta.New(records), o) }

// On is like New, but writes to a throwaway store of the caller.
func On(throwaway meta.Store, o Options) http.Handler { return API(System(throwaway, o)) }

// System returns the services behind On, for a caller that also reads them directly.
func System(throwaway meta.Store, o Options) *system.System {
	return system.New(system.Deps{
		Meta: throwaway, Blob: memblob.New(nil, time.Now, memblob.Options{}),
		Retention: o.Retention, MaxBacklogBytes: o.MaxBacklogBytes, Triggers: trigger.Hooks{Check: o.CheckTrigger, ReadTimeout: o.ReadTimeout},
	})
}

// API returns the API of a result of System.
func API(sys *system.System) http.Handler {
	return WithRecords(rest.New(sys, rest.Deps{SQS: snsapi.ForConfiguration(sys, "")}), sys)
}

// WithRecords gives an API of sys the method Records of server.ConfigAPI, through which declarations record their deletions.
func WithRecords(api http.Handler, sys *system.System) http.Handler {
	records, _, _, _ := sys.Shared()
	return apiWithRecords{api, records}
}

type apiWithRecords struct {
	http.Handler
	records meta.Store
}

// Records returns the store behind the API.
func (a apiWithRecords) Records() meta.Store { return a.records }
