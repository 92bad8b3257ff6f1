// Package pgoutbox keeps an outbox in an application's PostgreSQL database. It installs the tables and spillway.enqueue,
// implements outboxdb.Source, and manages rejected rows.
//
// The schema is always "spillway", which it may share with Spillway's own storage. Every call is one statement or pipelined
// transaction without session state, so it works through a pooler in transaction mode.
package pgoutbox

import (
	"context"
	"errors"
	"strconv"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/spillway-mq/spillway/internal/store/postgres"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	maxConnections = 3
	callTimeout    = 15 * time.Second
	// adminTimeout applies to commands that may visit millions of rows.
	adminTimeout = 5 * time.Minute

	insufficientPrivilege = "42501"
	uniqueViolation       = "23505"
)

// settingsSQL makes a transaction independent of the application's defaults. Commits must be durable. Plans must use the
// indexes, because the statistics of a table that is usually empty say nothing about a backlog.
const settingsSQL = `SELECT set_config('statement_timeout', $1, true), set_config('idle_in_transaction_session_timeout', '5s', true),
	set_config('synchronous_commit', 'on', true), set_config('search_path', 'pg_catalog, pg_temp', true),
	set_config('plan_cache_mode', 'force_generic_plan', true), set_config('jit', 'off', true),
	set_config('enable_seqscan', 'off', true), set_config('enable_bitmapscan', 'off', true), set_config('enable_sort', 'off', true),
	set_config('enable_hashjoin', 'off', true), set_config('enable_mergejoin', 'off', true)`

// DB is the outbox of one database. It is safe for concurrent use.
type DB struct {
	pool *pgxpool.Pool
	name string

	mu    sync.Mutex // guards start
	start scanStart
}

// Open parses a URL. Connections are made on demand, so the database need not be available yet.
func Open(ctx context.Context, url string) (*DB, error) {
	config, err := postgres.ApplicationConfig(url)
	if err != nil {
		return nil, err
	}
	config.MaxConns = min(config.MaxConns, maxConnections)
	config.ShouldPing = shouldPing
	db := &DB{name: postgres.Describe(url)}
	if db.pool, err = pgxpool.NewWithConfig(ctx, config); err != nil {
		return nil, db.wrapError(err)
	}
	return db, nil
}

// shouldPing selects only connections that the server has closed, so that the pool replaces them. By default the pool pings
// after each idle second, which PostgreSQL logs as a statement.
func shouldPing(_ context.Context, p pgxpool.ShouldPingParams) bool {
	return p.IdleDuration > time.Second && p.Conn.PgConn().CheckConn() != nil //nolint:staticcheck // its replacement is the ping
}

// Close closes the connections.
func (db *DB) Close() { db.pool.Close() }

// Name returns the address and the name of the database, without credentials.
func (db *DB) Name() string { return db.name }

// transact runs the statements that add queues in one transaction.
func (db *DB) transact(ctx context.Context, timeout time.Duration, add func(*pgx.Batch)) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var b pgx.Batch
	b.Queue(`BEGIN ISOLATION LEVEL READ COMMITTED`)
	b.Queue(settingsSQL, strconv.FormatInt(timeout.Milliseconds(), 10))
	add(&b)
	b.Queue(`COMMIT`)
	return db.wrapError(db.pool.SendBatch(ctx, &b).Close())
}

// queryRow runs one statement without the three that transact adds. It is for the calls that an idle server repeats, which
// must be correct with any isolation level.
func (db *DB) queryRow(ctx context.Context, scan func(pgx.Row) error, sql string, args ...any) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return db.wrapError(scan(db.pool.QueryRow(ctx, sql, args...)))
}

// into scans the row of a queued statement. If there is none, the targets stay unchanged.
func into(targets ...any) func(pgx.Row) error {
	return func(row pgx.Row) error {
		if err := row.Scan(targets...); !errors.Is(err, pgx.ErrNoRows) {
			return err
		}
		return nil
	}
}

func hasCode(err error, code string) bool {
	server, ok := errors.AsType[*pgconn.PgError](err)
	return ok && server.Code == code
}

func (db *DB) wrapError(cause error) error {
	if cause == nil {
		return nil
	}
	e := &queue.Error{Op: "outbox", Subject: db.name, Kind: queue.KindUnavailable, Message: "the database is unavailable", Err: cause}
	server, ok := errors.AsType[*pgconn.PgError](cause)
	if !ok {
		return e
	}
	e.Err = server
	switch server.Code {
	case "3F000", "42P01", "42883": // no such schema, table or function
		e.Kind, e.Message = queue.KindNotFound, "the outbox is not installed; run spillway outbox install"
	case insufficientPrivilege:
		e.Kind, e.Message = queue.KindDenied, "the role lacks a privilege; use the owner, or run SELECT spillway.grant_drain('ROLE') as the owner"
	case "28000", "28P01":
		e.Kind, e.Message = queue.KindDenied, "the server rejects the user or the password"
	case "3D000", "42704":
		e.Kind, e.Message = queue.KindInvalid, "a database, role or setting does not exist"
	}
	return e
}
