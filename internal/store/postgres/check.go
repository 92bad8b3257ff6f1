package postgres

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
)

var (
	errReadOnly     = errors.New("the server is read-only")
	errStalled      = errors.New("commits are waiting for a synchronous standby that does not respond")
	errNoPrivileges = errors.New("the user lacks SELECT, INSERT, UPDATE or DELETE on a table")
)

// checkServer returns why the database behind conn cannot be used, or nil.
func (m *monitor) checkServer(ctx context.Context, conn *pgx.Conn) error {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	err := m.db.checkSessions(ctx, conn)
	if err == nil {
		err = m.db.verifyIdentity(ctx, conn.PgConn())
	}
	switch {
	case codeOf(err) == codeLockTimeout:
		m.setUnwritable(err)
		return nil
	case err == nil && m.db.serving:
		err = m.checkTables(ctx, conn)
		if !conn.IsClosed() {
			m.setUnwritable(err)
			return nil
		}
	}
	if err != nil && ctx.Err() != nil {
		return errSilent
	}
	return err
}

// transactionLockClass is the first key of the advisory lock by which the monitors of other processes recognize a session
// or a transaction as Spillway's, whatever its application_name. The second key is the session's ID, so nothing waits for it.
const transactionLockClass = `1936746861`

const (
	// userSessions selects the sessions of this user on this database.
	userSessions = ` FROM pg_stat_activity WHERE datname = current_database() AND usename = session_user`
	// isSpillway is true for the sessions of Spillway among them. Earlier versions do not mark their transactions.
	isSpillway = `(application_name = current_setting('application_name')
		OR pid IN (SELECT pid FROM pg_locks WHERE locktype = 'advisory' AND classid = ` + transactionLockClass + `))`
)

// checkSessions returns an error if the server does not commit durably, or not at all.
//
// A commit that waits for its standby cannot be canceled, and keeps its session even after its client has left. Unless
// new calls stop, such sessions would use up the server's connections.
func (db *DB) checkSessions(ctx context.Context, conn *pgx.Conn) error {
	var durable, readOnly, stalled, blocked bool
	err := conn.QueryRow(ctx, `SELECT `+durableSQL+`, current_setting('transaction_read_only')::bool,
		count(*) FILTER (WHERE wait_event = 'SyncRep' AND query_start < now() - interval '3 s' AND `+isSpillway+`) > 0,
		count(*) FILTER (WHERE wait_event_type = 'Lock') > 0`+userSessions).Scan(&durable, &readOnly, &stalled, &blocked)
	switch {
	case err != nil:
		return err
	case readOnly:
		return errReadOnly
	case !durable && !db.allowFsyncOff:
		return errNoFsync
	case stalled:
		return errStalled
	case blocked:
		terminateFrozen(ctx, conn)
	}
	return nil
}

// terminateFrozen ends Spillway's sessions that block another one while they wait for their own process. The idle timeout
// misses a process that froze while it was sending a statement or receiving rows.
func terminateFrozen(ctx context.Context, conn *pgx.Conn) {
	// If this is not permitted, the idle timeout still covers the usual case.
	_, _ = conn.Exec(ctx, `SELECT pg_terminate_backend(pid)`+userSessions+`
		AND wait_event_type = 'Client' AND state_change < now() - interval '1200 ms'
		AND pid IN (SELECT unnest(pg_blocking_pids(pid))`+userSessions+` AND wait_event_type = 'Lock' AND `+isSpillway+`)
		AND `+isSpillway)
}

// tablesSQL takes the table locks of a write, and tests its privileges. It changes nothing, so it works on a full disk and
// waits for no standby. It waits for a lock instead of using NOWAIT, because autovacuum yields only to a waiter.
const tablesSQL = `SET LOCAL lock_timeout = '200ms';
	LOCK spillway.settings IN ROW SHARE MODE;
	LOCK spillway.records, spillway.objects, spillway.chunks, spillway.unpublished IN ROW EXCLUSIVE MODE;
	SELECT bool_and(has_table_privilege(t, p))
	FROM unnest(ARRAY['spillway.records', 'spillway.objects', 'spillway.chunks', 'spillway.unpublished']) t,
		unnest(ARRAY['SELECT', 'INSERT', 'UPDATE', 'DELETE']) p`

// checkTables returns why the tables cannot be written, or nil.
func (m *monitor) checkTables(ctx context.Context, conn *pgx.Conn) error {
	sql := tablesSQL
	// Close to a wraparound, the server refuses to assign transaction IDs. The test uses one up, so it needs a reason.
	if failures := m.db.failures.Load(); failures != m.failures || !m.unwritableSince.IsZero() {
		sql, m.failures = `SET LOCAL synchronous_commit = off; SELECT txid_current(); `+sql, failures
	}
	results, err := conn.PgConn().Exec(ctx, sql).ReadAll()
	switch {
	case codeOf(err) == codeDiskFull:
		return nil
	case err == nil && string(results[len(results)-1].Rows[0][0]) != "t":
		return errNoPrivileges
	}
	return err
}

// setUnwritable records the result of a check of the tables. Only a failure that lasts ends readiness, because
// maintenance takes short locks.
func (m *monitor) setUnwritable(err error) {
	db := m.db
	if err == nil || !db.serving {
		m.unwritableSince = time.Time{}
		if db.unwritable.Swap(nil) != nil {
			db.logger.Info("the tables in PostgreSQL can be written again", "database", db.name)
		}
		return
	}
	if m.unwritableSince.IsZero() {
		m.unwritableSince = time.Now()
	}
	if time.Since(m.unwritableSince) < checkTimeout {
		return
	}
	if codeOf(err) == codeLockTimeout {
		err = fmt.Errorf("another session has locked a table, as VACUUM FULL and CREATE INDEX do; pg_locks shows which: %w", err)
	}
	if db.unwritable.Swap(&err) == nil {
		db.logger.Warn("the tables in PostgreSQL cannot be written, so the server is not ready", "database", db.name, "error", err)
	}
}
