package postgres

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/lib/tasks"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// ErrRestart makes Write roll back and call its function again.
var ErrRestart = errors.New("the transaction conflicted with another one")

const (
	// immediateRestarts is how often a call is repeated without a pause.
	immediateRestarts = 3
	// maxReconnects is how often a call is repeated because its connection was lost before anything could change.
	maxReconnects = 2
)

// Read calls f with a connection, outside any transaction. If the connection turns out to be lost, it calls f again, so f
// must start from scratch. The caller bounds ctx, usually with queue.StoreOperation.
//
// A *queue.Error from f is returned as it is. Other errors become Canceled, Corrupt or Unavailable.
func (db *DB) Read(ctx context.Context, op string, f func(context.Context, *pgx.Conn) error) error {
	return db.call(ctx, op, f)
}

// Write calls f with a transaction at the isolation level READ COMMITTED, which is rolled back unless f commits it. It
// calls f again after ErrRestart, a deadlock, a lock timeout, a duplicate key, or a connection that was lost before the
// commit was sent. f must return the errors of Tx, and must not wait for anything else while it holds locks.
//
// Errors are those of Read and Full, after which nothing has changed, and OutcomeUnknown. A commit is never sent twice
// unless the first one has certainly failed.
func (db *DB) Write(ctx context.Context, op string, f func(context.Context, *Tx) error) error {
	return db.call(ctx, op, func(ctx context.Context, conn *pgx.Conn) error {
		defer rollBack(ctx, conn)
		return f(ctx, &Tx{db: db, op: op, conn: conn})
	})
}

func (db *DB) call(caller context.Context, op string, f func(context.Context, *pgx.Conn) error) error {
	state := db.health.Load()
	if err := db.outage(state); err != nil && caller.Err() == nil {
		return db.failure(caller, op, err)
	}
	ctx, cancel := context.WithCancelCause(caller)
	defer cancel(nil)
	defer context.AfterFunc(state.lasts, func() { cancel(context.Cause(state.lasts)) })()
	retry := backoff.Retry{Immediate: immediateRestarts, Delay: backoff.Restart, Jitter: rand.N[time.Duration]}
	for reconnects := 0; ; {
		lost, err := db.attempt(ctx, f)
		if lost {
			tasks.Signal(db.suspect)
		}
		if codeOf(err) == codeDiskFull {
			db.diskFull.Add(1)
		}
		var typed *queue.Error
		switch {
		case err == nil:
			db.lastSuccess.Store(int64(time.Since(db.created)))
			return nil
		case errors.As(err, &typed):
			return err
		case ctx.Err() != nil:
			return db.failure(caller, op, context.Cause(ctx))
		case isConflict(err):
		case lost && reconnects < maxReconnects:
			reconnects++
		default:
			return db.failure(caller, op, err)
		}
		db.restarts.Add(1)
		retry.Next(ctx) // the next attempt notices the end of ctx
	}
}

// attempt calls f once, and reports whether the connection was lost or could not be made.
func (db *DB) attempt(ctx context.Context, f func(context.Context, *pgx.Conn) error) (lost bool, _ error) {
	conn, err := db.pool.acquire(ctx)
	if err != nil {
		return ctx.Err() == nil, err
	}
	defer db.pool.release(conn)
	err = f(ctx, conn.Conn)
	if codeOf(err) == codeReadOnly { // a session keeps that state after the database has left it
		closeConn(ctx, conn.Conn)
	}
	return conn.IsClosed(), err
}

// succeededWithin reports whether a call has succeeded during the last d.
func (db *DB) succeededWithin(d time.Duration) bool {
	return time.Since(db.created)-time.Duration(db.lastSuccess.Load()) < d
}

// rollBack ends an open transaction. If that fails, the pool discards the connection.
func rollBack(ctx context.Context, conn *pgx.Conn) {
	if conn.IsClosed() || conn.PgConn().TxStatus() == 'I' {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	_, _ = conn.Exec(ctx, `ROLLBACK`)
}
