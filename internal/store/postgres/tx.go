package postgres

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// transactionSettings apply to every transaction. The lock timeout is the shorter one, so that the transactions of a
// frozen process that wait for a lock are aborted before they can inherit it.
const transactionSettings = `SELECT
	set_config('synchronous_commit', CASE current_setting('synchronous_commit') WHEN 'remote_apply' THEN 'remote_apply' ELSE 'on' END, true),
	set_config('client_min_messages', 'warning', true),
	set_config('lock_timeout', '1s', true),
	set_config('idle_in_transaction_session_timeout', '1500ms', true),
	` + markTransactionSQL + `, ` + hasStandbySQL + `, ` + requirePrimarySQL

// Tx is a transaction. Each method makes one round trip, once the connection has prepared the statements.
type Tx struct {
	db    *DB
	op    string
	conn  *pgx.Conn
	begun bool
	// serverStarted, if not nil, aborts the transaction on a server that started at another time.
	serverStarted *time.Time
	// noStandby is set once the transaction has begun on a server whose commits wait for no standby.
	noStandby bool
}

// Send executes the statements of b, after beginning the transaction if they are its first.
func (tx *Tx) Send(ctx context.Context, b *pgx.Batch) error {
	return tx.conn.SendBatch(ctx, tx.withBegin(b)).Close()
}

// Commit executes the statements of b and commits. Only a statement that fails on the server prevents the commit: the
// callbacks of b run too late for that. After a success, the synchronous standby has all that the transaction has read
// or written, even if it has changed nothing.
func (tx *Tx) Commit(ctx context.Context, b *pgx.Batch) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	all, committed := tx.withBegin(b), false
	if !tx.noStandby {
		all.Queue(forceReplicationSQL)
	}
	all.Queue(`COMMIT`).Exec(func(tag pgconn.CommandTag) error {
		committed = tag.String() == "COMMIT"
		return nil
	})
	notes := tx.conn.PgConn().CustomData()
	delete(notes, unreplicated)
	err := tx.conn.SendBatch(ctx, all).Close()
	switch {
	case committed && notes[unreplicated] == nil:
		tx.db.commits.Add(1)
		return nil
	case committed: // somebody has canceled the wait for the standby, so a further commit waits again
		if err = (&Tx{db: tx.db, op: tx.op, conn: tx.conn, serverStarted: tx.serverStarted}).Commit(ctx, new(pgx.Batch)); err == nil {
			return nil
		}
	case err == nil:
		return errors.New("the transaction had already failed")
	case isRejection(err):
		return err
	}
	tx.db.failures.Add(1)
	return &queue.Error{Op: tx.op, Kind: queue.KindOutcomeUnknown, Message: "PostgreSQL did not confirm the commit", Err: err}
}

// CommitUnchanged ends a transaction that has only read, with the guarantee of Commit. Without a standby, all that is
// visible is durable, so it leaves the transaction to the rollback, which needs no disk write.
func (tx *Tx) CommitUnchanged(ctx context.Context) error {
	if tx.noStandby {
		return nil
	}
	return tx.Commit(ctx, new(pgx.Batch))
}

// withBegin returns a copy of b that begins the transaction if necessary.
func (tx *Tx) withBegin(b *pgx.Batch) *pgx.Batch {
	all := &pgx.Batch{QueuedQueries: make([]*pgx.QueuedQuery, 0, b.Len()+4)}
	if !tx.begun {
		tx.begun = true
		all.Queue(`BEGIN ISOLATION LEVEL READ COMMITTED`)
		all.Queue(transactionSettings, tx.serverStarted).QueryRow(func(row pgx.Row) error {
			var hasStandby bool
			err := row.Scan(nil, nil, nil, nil, nil, &hasStandby, nil)
			tx.noStandby = err == nil && !hasStandby
			return markOtherServer(err)
		})
	}
	all.QueuedQueries = append(all.QueuedQueries, b.QueuedQueries...)
	return all
}
