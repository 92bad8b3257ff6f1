package postgres

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/bench/internal/peer"
	"github.com/spillway-mq/spillway/bench/internal/process"
)

// FleetPeer returns a peer that starts a PostgreSQL server which counts its statements, and then the queue.
func FleetPeer(name string, start func(ctx context.Context, o peer.StartOptions, url string) (*peer.FleetServer, error)) peer.FleetPeer {
	return peer.FleetPeer{Name: name, Start: func(ctx context.Context, o peer.StartOptions) (*peer.FleetServer, error) {
		db := &database{}
		if err := db.start(ctx, o, "shared_preload_libraries=pg_stat_statements"); err != nil {
			db.stop()
			return nil, err
		}
		queue, err := start(ctx, o, db.url)
		if err != nil {
			db.stop()
			return nil, err
		}
		both := *queue
		both.Database = db.used
		both.Stop = func() {
			queue.Stop()
			db.stop()
		}
		return &both, nil
	}}
}

// countersSQL counts writing transactions by their IDs, which other transactions do not get.
const countersSQL = `SELECT sum(calls)::bigint, pg_snapshot_xmax(pg_current_snapshot())::text::bigint FROM pg_stat_statements(false)`

func (db *database) used(ctx context.Context) (use peer.DatabaseUse, err error) {
	conn, err := pgx.Connect(ctx, db.url)
	if err != nil {
		return use, err
	}
	defer func() { err = errors.Join(err, conn.Close(ctx)) }()
	if _, err := conn.Exec(ctx, `CREATE EXTENSION IF NOT EXISTS pg_stat_statements`); err != nil {
		return use, err
	}
	if err := conn.QueryRow(ctx, countersSQL).Scan(&use.Statements, &use.Writes); err != nil {
		return use, err
	}
	postmaster, err := process.Used(db.process.Pids())
	if err != nil {
		return use, err
	}
	backends, err := process.ChildrenCPU(db.process.Pids())
	use.CPU = postmaster.CPU + backends
	return use, err
}
