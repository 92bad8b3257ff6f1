package fleet

import (
	"context"
	"io"
	"log/slog"

	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/store/blob/pgblob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/pgmeta"
	"github.com/spillway-mq/spillway/internal/store/postgres/pgnotify"
)

// bind implements server.Options.Bind for a database. It opens the drivers again, on the newest primary.
func (s *Stores) bind(logger *slog.Logger) server.Binding {
	// The drivers of s have only set up the storage. Closing them stops their sweepers, and may be repeated.
	s.Meta.(*pgmeta.Store).Close()
	bound := s.DB.Bind()
	records := pgmeta.New(bound, pgmeta.Options{Logger: logger})
	next := &Stores{Meta: records, Blob: s.Blob, DB: s.DB, bound: bound, options: s.options, closers: []func(){records.Close}}
	if initial, inDatabase := s.Blob.(*pgblob.Store); inDatabase {
		initial.Close()
		objects := pgblob.New(bound, pgblob.Options{Logger: logger})
		next.Blob = objects
		next.closers = append(next.closers, objects.Close)
	}
	if s.Owner != nil {
		next.Owner = s.Owner.With(records, s.Blob)
		next.Owner.Identity.Name, next.Owner.Identity.Run = bound.Identity()
	}
	var served meta.Store = records
	if next.needsRenewal() {
		served = next.startRenewal(logger)
	}
	return server.Binding{
		Primary: bound.Primary(), Meta: served, Locker: records, Cache: records, Partitions: records,
		Blob: next.Blob, Owner: next.Owner, Relay: pgnotify.New(s.DB, logger), Close: next.Close,
		Maintenance: &server.Maintenance{Backup: func(ctx context.Context, w io.Writer) error {
			_, err := next.backup(ctx, w, "")
			return err
		}},
	}
}
