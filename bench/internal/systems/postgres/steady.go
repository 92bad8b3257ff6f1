package postgres

import (
	"context"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/bench/internal/peer"
)

// Database is a PostgreSQL server for a workload that starts the queue itself.
type Database struct {
	db database
	// These stay open, because a new connection for each sample or deletion would disturb the measurement.
	conn, deleteConn *pgx.Conn
}

// StartDatabase starts a server with the usual settings and the given ones.
func StartDatabase(ctx context.Context, o peer.StartOptions, extraSettings ...string) (*Database, error) {
	d := &Database{}
	err := d.db.start(ctx, o, extraSettings...)
	if err == nil {
		d.conn, err = pgx.Connect(ctx, d.db.url)
	}
	if err == nil {
		d.deleteConn, err = pgx.Connect(ctx, d.db.url)
	}
	if err != nil {
		d.db.stop()
		return nil, err
	}
	return d, nil
}

// URL returns the connection string.
func (d *Database) URL() string { return d.db.url }

// Pids returns the ID of the process whose children do the work.
func (d *Database) Pids() []int { return d.db.process.Pids() }

// Dir returns the directory of the data, which the caller must delete.
func (d *Database) Dir() string { return d.db.dir }

// Stop ends the server and its children.
func (d *Database) Stop() {
	_ = d.conn.Close(context.Background())
	_ = d.deleteConn.Close(context.Background())
	d.db.process.StopWith(syscall.SIGQUIT)
}

// Upkeep describes the size of a database and counts its background work.
type Upkeep struct {
	// Bytes excludes the write-ahead log, whose size follows from max_wal_size.
	Bytes                int64
	Vacuums, Checkpoints int64
}

const upkeepSQL = `SELECT pg_database_size(current_database()),
	(SELECT coalesce(sum(autovacuum_count), 0)::bigint FROM pg_stat_all_tables WHERE schemaname IN ('spillway', 'pg_toast')),
	(SELECT num_timed + num_requested FROM pg_stat_checkpointer)`

// Upkeep reads the current values.
func (d *Database) Upkeep(ctx context.Context) (u Upkeep, err error) {
	err = d.conn.QueryRow(ctx, upkeepSQL).Scan(&u.Bytes, &u.Vacuums, &u.Checkpoints)
	return u, err
}

// DeleteBodies deletes Spillway's objects from before a time with one statement, and returns the number of their chunks.
func (d *Database) DeleteBodies(ctx context.Context, before time.Time) (int64, error) {
	tag, err := d.deleteConn.Exec(ctx, `WITH old AS (DELETE FROM spillway.objects WHERE modified < $1 RETURNING id)
		DELETE FROM spillway.chunks WHERE id = ANY (ARRAY (SELECT id FROM old))`, before.UnixMilli())
	return tag.RowsAffected(), err
}
