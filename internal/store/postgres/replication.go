package postgres

import (
	"context"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// A commit that waits for its synchronous standby becomes visible without it if the wait is canceled, the session is
// terminated or the primary restarts. Nothing tells other sessions so. But commits are replicated in order, so once a
// later commit has reached the standby, so has everything that was visible before it.

// hasStandbySQL is true if commits wait for a standby.
const hasStandbySQL = `current_setting('synchronous_standby_names') <> ''`

// forceReplicationSQL makes a transaction that has written nothing wait for the standby too. Locking a row writes to the
// write-ahead log, and this kind of lock delays no other transaction.
const forceReplicationSQL = `SELECT FROM spillway.settings
	WHERE name = 'schema_version' AND ` + hasStandbySQL + ` AND txid_current_if_assigned() IS NULL FOR KEY SHARE`

// AwaitReplication returns nil once the synchronous standby has everything that is visible now on b's primary.
//
// Every error is OutcomeUnknown.
func (b *Bound) AwaitReplication(ctx context.Context) error {
	const op = "await replication"
	ctx, end := queue.StoreOperation(ctx, 0)
	err := b.Write(ctx, op, func(ctx context.Context, tx *Tx) error { return tx.Commit(ctx, new(pgx.Batch)) })
	end(&err)
	if err == nil {
		return nil
	}
	return &queue.Error{
		Op: op, Kind: queue.KindOutcomeUnknown, Err: err,
		Message: "PostgreSQL did not confirm that the change would survive a failover",
	}
}

// unreplicated is the key under which a connection remembers the warning of noteUnreplicatedCommit.
const unreplicated = "unreplicated"

// noteUnreplicatedCommit records the warning that a commit stopped waiting for its standby, because somebody canceled
// it. PostgreSQL then reports success. The source file identifies the warning in every language.
func noteUnreplicatedCommit(conn *pgconn.PgConn, notice *pgconn.Notice) {
	if notice.File == "syncrep.c" && notice.SeverityUnlocalized == "WARNING" {
		conn.CustomData()[unreplicated] = true
	}
}
