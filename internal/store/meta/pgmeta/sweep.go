package pgmeta

import (
	"context"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/spillway-mq/spillway/internal/lib/tasks"
	"github.com/spillway-mq/spillway/internal/store/postgres"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// sweepBatch is the maximum number of records that one commit removes.
const sweepBatch = 500

// sweepSQL deletes up to $2 records that have expired at $1. FOR UPDATE checks the latest version of each row, so a
// record that was just renewed stays. With SKIP LOCKED, a sweeper waits neither for writers nor for other sweepers.
const sweepSQL = `DELETE FROM spillway.records WHERE key = ANY(ARRAY(
	SELECT key FROM spillway.records WHERE expires <= $1 ORDER BY expires LIMIT $2 FOR UPDATE SKIP LOCKED))`

func (s *Store) runSweeper(ctx context.Context) {
	tasks.Every(ctx, s.opts.SweepEvery, func() {
		if err := s.sweep(ctx, s.opts.Clock.Millis()); err != nil && ctx.Err() == nil {
			s.opts.Logger.WarnContext(ctx, "cannot remove expired records", "error", err)
		}
	})
}

// sweep removes the records that have expired at now.
func (s *Store) sweep(ctx context.Context, now queue.Millis) error {
	for {
		if n, err := s.sweepOnce(ctx, now); err != nil || n < sweepBatch {
			return err
		}
	}
}

func (s *Store) sweepOnce(ctx context.Context, now queue.Millis) (n int64, err error) {
	ctx, end := queue.StoreOperation(ctx, 0)
	defer end(&err)
	err = s.db.Write(ctx, "remove expired records", func(ctx context.Context, tx *postgres.Tx) error {
		var statements pgx.Batch
		statements.Queue(sweepSQL, int64(now), sweepBatch).Exec(func(tag pgconn.CommandTag) error {
			n = tag.RowsAffected()
			return nil
		})
		return tx.Commit(ctx, &statements)
	})
	return n, err
}
