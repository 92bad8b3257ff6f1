// Package fleet runs a stateless server on storage that any number of processes share: a PostgreSQL database with or
// without a bucket, or the table and bucket of an AWS deployment. It also checks such storage and reads its records,
// backs up and restores a database, and lets a store take over its bucket.
//
// A process holds nothing that another needs, and may be killed at any moment. Messages that it claimed for a client
// that got no response are redelivered when the claim expires.
//
// The package creates no database, table or bucket (see infra), and does not balance load.
package fleet

import (
	"cmp"
	"context"
	"log/slog"
	"net/http"
	"time"

	"github.com/spillway-mq/spillway/internal/background/fsck"
	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/server/dryrun"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/system"
)

// startWait is how long each step of a server's start waits for storage that is unreachable or throttled. Compose and
// Kubernetes start services in any order, and a new PostgreSQL server first initializes its files.
const startWait = time.Minute

// Start opens the storage and serves it until Close. ctx bounds only the start. config.Prepare is called again
// if it fails because the storage is unavailable.
//
// GET /readyz makes no store calls. On PostgreSQL it fails while this process knows that it cannot use the database or the
// bucket. On AWS it does not depend on the stores: if they are down, there is no better process to send a request to.
//
// Errors are *queue.Error: Invalid for an invalid config, Unavailable if the address is in use, and those of Open.
func Start(ctx context.Context, storage Storage, config server.Config) (*server.Server, error) {
	if err := config.Validate(); err != nil {
		return nil, err
	}
	o := OpenOptions{Mode: ModeServe, Wait: startWait, Logger: cmp.Or(config.Logger, slog.New(slog.DiscardHandler))}
	stores, err := Open(ctx, storage, o)
	if err != nil {
		return nil, err
	}
	if prepare := config.Prepare; prepare != nil {
		config.Prepare = func(api http.Handler) error { return await(ctx, storage, o, func() error { return prepare(api) }) }
	}
	options := stores.options
	options.Config, options.CacheBytes = config, cacheBytes
	if options.Bind == nil {
		options.Meta, options.Blob, options.Owner = stores.Meta, stores.Blob, stores.Owner
	}
	options.Listening = func(ctx context.Context) error {
		if err := await(ctx, storage, o, func() error { return stores.stampFormat(ctx, o.Logger) }); err != nil {
			return err
		}
		if stores.needsRenewal() { // otherwise a long renewal would make Prepare fail at every start
			stores.renewLoadedDump(ctx, o.Logger)
		}
		stores.startGate(ctx, o.Logger)
		return nil
	}
	options.CloseStores = func(context.Context) error { stores.Close(); return nil }
	running, err := server.Start(ctx, options)
	if err != nil {
		stores.Close()
	}
	return running, err
}

// Check runs fsck on the storage, which may be in use. It first calls notify with an estimate of the cost, if requests cost
// money, and with a warning if the deletion gate is closed. notify may be nil.
//
// Errors are those of Open and of fsck.Check.
func Check(ctx context.Context, storage Storage, options fsck.Options, notify func(string), sink fsck.Sink) (*fsck.Summary, error) {
	mode := ModeRead
	if options.Repair {
		mode = ModeRepair
	}
	stores, err := Open(ctx, storage, OpenOptions{Mode: mode})
	if err != nil {
		return nil, err
	}
	defer stores.Close()
	if notify != nil {
		stores.describeCheck(ctx, options, notify)
	}
	return stores.check(ctx, options, sink)
}

func (s *Stores) describeCheck(ctx context.Context, options fsck.Options, notify func(string)) {
	if s.estimateCost != nil {
		notify(s.estimateCost(ctx, options))
	}
	if s.Owner == nil {
		return
	}
	// The check itself reports a store that fails.
	if status, err := s.gate().Check(ctx); err == nil && status.State == bucketowner.StateClosed {
		notify("the deletion gate is closed, because " + status.Reason + "; objects that nothing here refers to may be another store's, and are not deleted")
	}
}

func (s *Stores) check(ctx context.Context, options fsck.Options, sink fsck.Sink) (*fsck.Summary, error) {
	sys := system.New(system.Deps{
		Meta: s.Meta, Blob: s.Blob, Gate: s.gate(), PayloadsSweptUntil: s.options.PayloadsSweptUntil,
		Profile: system.Profile{PayloadTTL: s.options.Profile.PayloadTTL},
	})
	return sys.Check(ctx, s.Meta, nil, options, sink)
}

// ReadRecords verifies the storage as Start does, and calls read with its records. It changes nothing.
//
// Errors are those of Open and of read.
func ReadRecords(ctx context.Context, storage Storage, read func(dryrun.Records) error) error {
	stores, err := Open(ctx, storage, OpenOptions{Mode: ModeRead})
	if err != nil {
		return err
	}
	defer stores.Close()
	return read(stores.Meta)
}
