package pgblob

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/internal/lib/tasks"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// purgeChunks bounds the chunks that one transaction removes, so that a huge object needs no long transaction.
	purgeChunks = 256
	// sweepInterval is how often a store looks for abandoned uploads and unfinished deletions.
	sweepInterval = time.Minute
)

const (
	unpublishSQL = `WITH deleted AS (DELETE FROM spillway.objects WHERE key = ANY ($1) RETURNING id)
		INSERT INTO spillway.unpublished (id) SELECT id FROM deleted`
	expireUploadsSQL = `UPDATE spillway.unpublished SET deadline = NULL
		WHERE id = ANY (ARRAY (SELECT id FROM spillway.unpublished WHERE deadline < $1 FOR UPDATE SKIP LOCKED))`
	// purgeSQL removes up to $1 chunks of IDs without a deadline, and the IDs that have no other chunks. It returns
	// whether work may be left. The row locks give each ID to one transaction at a time.
	purgeSQL = `WITH dead AS (
			SELECT id FROM spillway.unpublished WHERE deadline IS NULL LIMIT $1 FOR UPDATE SKIP LOCKED
		), doomed AS (
			SELECT dead.id, c.ctid AS place FROM dead
			LEFT JOIN LATERAL (SELECT ctid FROM spillway.chunks WHERE id = dead.id LIMIT $1) c ON true LIMIT $1
		), removed AS (
			DELETE FROM spillway.chunks WHERE ctid = ANY (ARRAY (SELECT place FROM doomed))
		), finished AS (
			DELETE FROM spillway.unpublished WHERE id = ANY (ARRAY (
				SELECT id FROM doomed GROUP BY id
				HAVING count(place) = (SELECT count(*) FROM (SELECT FROM spillway.chunks WHERE id = doomed.id LIMIT $1 + 1) remaining)
			))
		)
		SELECT count(*) = $1 FROM doomed`
)

// Delete implements blob.Store. The objects disappear at once. Delete then removes their chunks itself, because a
// background task could fall behind the callers.
func (s *Store) Delete(ctx context.Context, keys ...string) error {
	const op = "delete objects"
	for _, key := range keys {
		if err := blob.ValidateKey("key", key); err != nil {
			return err
		}
	}
	if err := blob.Canceled(ctx, op, ""); err != nil || len(keys) == 0 {
		return err
	}
	more, err := s.purge(ctx, op, func(b *pgx.Batch) { b.Queue(unpublishSQL, keys) })
	if err == nil && more {
		_ = s.purgeAll(ctx, op) // the objects are gone, and the sweeper removes the chunks that are left
	}
	return err
}

// purge runs the statements of first, and removes up to purgeChunks chunks that nothing needs any longer.
func (s *Store) purge(ctx context.Context, op string, first func(*pgx.Batch)) (more bool, err error) {
	err = s.commit(ctx, op, 0, func(b *pgx.Batch) {
		first(b)
		b.Queue(purgeSQL, purgeChunks).QueryRow(func(row pgx.Row) error { return row.Scan(&more) })
	})
	return more, err
}

func (s *Store) purgeAll(ctx context.Context, op string) (err error) {
	for more := true; more && err == nil; {
		more, err = s.purge(ctx, op, func(*pgx.Batch) {})
	}
	return err
}

// sweep removes the chunks of uploads that have missed their deadline, and those that a Put or Delete left behind.
func (s *Store) sweep(ctx context.Context) error {
	const op = "remove unused chunks"
	more, err := s.purge(ctx, op, func(b *pgx.Batch) { b.Queue(expireUploadsSQL, int64(s.opts.Clock.Millis())) })
	if err != nil || !more {
		return err
	}
	return s.purgeAll(ctx, op)
}

func (s *Store) runSweeper(ctx context.Context) {
	tasks.Every(ctx, sweepInterval, func() {
		// An outage of the database is reported elsewhere.
		if err := s.sweep(ctx); err != nil && ctx.Err() == nil && !queue.Is(err, queue.KindUnavailable) {
			s.opts.Logger.Warn("cannot remove the chunks of abandoned uploads", "error", err)
		}
	})
}
