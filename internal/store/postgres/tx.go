package postgres

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Tx is a transaction. Each method makes one round trip, once the connection has prepared the statements.
type Tx struct {
	db    *DB
	op    string
	conn  *pgx.Conn
	begun bool
	// guard is nil unless the transaction belongs to a Bound.
	guard *guard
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
	delete(tx.conn.PgConn().CustomData(), unreplicated)
	err := tx.conn.SendBatch(ctx, all).Close()
	switch {
	case committed:
		return tx.confirmReplicated(ctx)
	case err == nil:
		return errors.New("the transaction had already failed")
	case isRejection(err):
		return err
	}
	return tx.outcomeUnknown(err)
}

// CommitStatement executes one statement as a transaction of its own. The statement must return a
// row if and only if it has written something. In that case, the guarantee of Commit applies. If tx has begun, as one from
// Bound.Hold has, nothing is executed, and the caller must use Commit.
//
// The statement must end with a boolean expression, in RETURNING or WHERE, to which the guard of a Bound is added.
func (tx *Tx) CommitStatement(ctx context.Context, sql string, args ...any) (written bool, _ error) {
	if tx.begun {
		return false, nil
	}
	if !hasSessionSettings(tx.conn) {
		defer rollBack(ctx, tx.conn)
		var b pgx.Batch
		b.Queue(sql, args...).Exec(func(tag pgconn.CommandTag) error {
			written = tag.RowsAffected() > 0
			return nil
		})
		err := tx.another().Commit(ctx, &b)
		return written, err
	}
	if ctx.Err() != nil {
		return false, context.Cause(ctx)
	}
	delete(tx.conn.PgConn().CustomData(), unreplicated)
	sql, args = tx.guard.extend(sql, args)
	rows, _ := tx.conn.Query(ctx, sql, args...) // rows.Err returns the error
	written = rows.Next()
	rows.Close() // waits for the implicit commit
	switch err := rows.Err(); {
	case err == nil && written:
		return true, tx.confirmReplicated(ctx)
	// The server sends the row before it commits, so a session that it has ended without a row has written nothing.
	case err == nil, isRejection(err), !written && codeOf(err) == codeAdminShutdown:
		return false, err
	default:
		return false, tx.outcomeUnknown(err)
	}
}

// confirmReplicated follows a commit. If somebody has canceled its wait for the standby, a further commit waits again.
func (tx *Tx) confirmReplicated(ctx context.Context) error {
	if tx.conn.PgConn().CustomData()[unreplicated] == nil {
		tx.db.commits.Add(1)
		return nil
	}
	if err := tx.another().Commit(ctx, new(pgx.Batch)); err != nil {
		return tx.outcomeUnknown(err)
	}
	return nil
}

// another returns a new transaction on the same connection.
func (tx *Tx) another() *Tx {
	return &Tx{db: tx.db, op: tx.op, conn: tx.conn, guard: tx.guard}
}

func (tx *Tx) outcomeUnknown(cause error) error {
	tx.db.failures.Add(1)
	return &queue.Error{Op: tx.op, Kind: queue.KindOutcomeUnknown, Message: "PostgreSQL did not confirm the commit", Err: cause}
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
	all := &pgx.Batch{QueuedQueries: make([]*pgx.QueuedQuery, 0, b.Len()+5)}
	if !tx.begun {
		tx.begun = true
		all.Queue(`BEGIN ISOLATION LEVEL READ COMMITTED`)
		if !hasSessionSettings(tx.conn) {
			all.Queue(transactionSettingsSQL, true)
		}
		sql, args := `SELECT `+hasStandbySQL, []any(nil)
		if tx.guard != nil { // the subquery locks the table, so that it cannot be replaced before the transaction ends
			sql, args = tx.guard.extend(sql+` WHERE NOT EXISTS (SELECT FROM spillway.records WHERE false)`, nil)
		}
		all.Queue(sql, args...).QueryRow(func(row pgx.Row) error {
			var hasStandby bool
			err := row.Scan(&hasStandby)
			tx.noStandby = err == nil && !hasStandby
			return err
		})
	}
	all.QueuedQueries = append(all.QueuedQueries, b.QueuedQueries...)
	return all
}
