//go:build postgres

package postgres_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/internal/store/postgres"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/proxy"
	"github.com/spillway-mq/spillway/tests/support/servers"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

const (
	insertRow = `INSERT INTO spillway.settings VALUES ('row', 'value')`
	lockRow   = `UPDATE spillway.settings SET value = value WHERE name = 'schema_version'`
)

func holds(t *testing.T, conn *pgx.Conn, condition string) (result bool) {
	t.Helper()
	if err := conn.QueryRow(t.Context(), `SELECT `+condition).Scan(&result); err != nil {
		t.Fatal(err)
	}
	return result
}

func awaitUnavailable(t *testing.T, db *postgres.DB, reason string) {
	t.Helper()
	wait.For(t, "Ready to report "+reason, func() bool {
		err := db.Ready()
		return err != nil && strings.Contains(err.Error(), reason)
	})
	err := db.Read(t.Context(), "read", func(context.Context, *pgx.Conn) error { return nil })
	if !queue.Is(err, queue.KindUnavailable) {
		t.Errorf("a call during the outage returned %v", err)
	}
}

func awaitRecovery(t *testing.T, db *postgres.DB) {
	t.Helper()
	wait.For(t, "a write to succeed", func() bool { return db.Ready() == nil && commit(t.Context(), db, lockRow) == nil })
}

func TestOutagesEndByThemselves(t *testing.T) {
	t.Parallel()
	server := servers.Postgres(t)
	db := open(t, server.URL())

	server.Crash()
	awaitUnavailable(t, db, "unavailable")
	server.Start()
	awaitRecovery(t, db)
	if len(db.Reconnected()) != 1 {
		t.Error("the reconnection was not signaled")
	}

	admin := connect(t, server.URL())
	for setting, reason := range map[string]string{"fsync = off": "fsync = off", "default_transaction_read_only = on": "read only"} {
		exec(t, admin, `ALTER SYSTEM SET `+setting)
		exec(t, admin, `SELECT pg_reload_conf()`)
		awaitUnavailable(t, db, reason)
		exec(t, admin, `ALTER SYSTEM RESET ALL`)
		exec(t, admin, `SELECT pg_reload_conf()`)
		awaitRecovery(t, db)
	}
}

func TestAbandonedReadDoesNotWaitForATableLock(t *testing.T) {
	t.Parallel()
	address := servers.Database(t)
	db, locker, observer := open(t, address), connect(t, address), connect(t, address)
	exec(t, locker, `BEGIN; LOCK spillway.settings`)
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	if _, err := db.Setting(ctx, "row", nil); !queue.Is(err, queue.KindCanceled) {
		t.Errorf("got %v, want kind Canceled", err)
	}
	wait.For(t, "all sessions to stop waiting", func() bool {
		return holds(t, observer, `NOT EXISTS (SELECT FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock')`)
	})
}

func TestSilentServerInterruptsCalls(t *testing.T) {
	t.Parallel()
	server := servers.Postgres(t)
	network := proxy.New(t, server.Addr())
	db := open(t, strings.Replace(server.URL(), server.Addr(), network.Addr, 1))

	err := db.Read(t.Context(), "read", func(ctx context.Context, conn *pgx.Conn) error {
		network.Stall(proxy.ToServer, proxy.ToClient)
		return conn.Ping(ctx)
	})
	if !queue.Is(err, queue.KindUnavailable) {
		t.Errorf("a call without a deadline returned %v", err)
	}
	network.Heal()
	awaitRecovery(t, db)
}

// TestCommitThatWaitsForItsStandby checks that such a commit is neither reported as a success nor made visible.
func TestCommitThatWaitsForItsStandby(t *testing.T) {
	t.Parallel()
	const waiting = ` FROM pg_stat_activity WHERE wait_event = 'SyncRep'`
	server := servers.Postgres(t, "client_min_messages=error")
	standby := server.Standby(t, true)
	db, admin := open(t, server.URL()), connect(t, server.URL())
	standby.Stop()
	start := func(sql string) <-chan error {
		result := make(chan error, 1)
		go func() { result <- commit(t.Context(), db, sql) }()
		wait.For(t, "the commit to block", func() bool { return holds(t, admin, `EXISTS (SELECT`+waiting+`)`) })
		return result
	}

	canceled := start(`INSERT INTO spillway.settings VALUES ('canceled', 'value')`)
	exec(t, admin, `SELECT pg_cancel_backend(pid)`+waiting)
	wait.For(t, "the canceled commit to become visible", func() bool {
		return holds(t, admin, `EXISTS (SELECT FROM spillway.settings WHERE name = 'canceled')`)
	})
	if err := <-start(insertRow); !queue.Is(err, queue.KindOutcomeUnknown) {
		t.Errorf("a commit without its standby returned %v", err)
	}
	if err := <-canceled; !queue.Is(err, queue.KindOutcomeUnknown) {
		t.Errorf("a commit that an administrator canceled returned %v", err)
	}
	awaitUnavailable(t, db, "synchronous standby")
	time.Sleep(500 * time.Millisecond) // a cancel request would arrive in this time
	if holds(t, admin, `EXISTS (SELECT FROM spillway.settings WHERE name = 'row')`) {
		t.Error("the row is visible although it is not replicated")
	}
	standby.Start()
	awaitRecovery(t, db)
}

func TestFrozenProcessLosesItsLocks(t *testing.T) {
	t.Parallel()
	for name, statement := range map[string]string{
		"between two statements": `SELECT 1`,
		// The idle timeout does not apply while the server waits to send rows.
		"while it receives rows": `SELECT repeat('x', 1 << 20) FROM generate_series(1, 200)`,
	} {
		t.Run(name, func(t *testing.T) {
			address := servers.Database(t)
			frozen, other := open(t, address+"&application_name=pod1"), open(t, address+"&application_name=pod2")
			var otherErr error
			attempts := 0
			err := frozen.Write(t.Context(), "freeze", func(ctx context.Context, tx *postgres.Tx) error {
				attempts++
				if attempts > 1 {
					return nil
				}
				var b pgx.Batch
				b.Queue(lockRow)
				b.Queue(statement).Query(func(rows pgx.Rows) error {
					rows.Next()
					ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
					defer cancel()
					otherErr = commit(ctx, other, lockRow)
					return nil
				})
				if err := tx.Send(ctx, &b); err != nil {
					return err
				}
				return tx.Commit(ctx, &pgx.Batch{})
			})
			if otherErr != nil {
				t.Errorf("the other process stayed blocked: %v", otherErr)
			}
			if attempts == 1 && !queue.Is(err, queue.KindOutcomeUnknown) {
				t.Errorf("the frozen transaction was neither repeated nor reported: %v", err)
			}
		})
	}
}

func TestOtherProgramsOfTheSameUserAreNotTerminated(t *testing.T) {
	t.Parallel()
	address := servers.Database(t)
	db, operator := open(t, address), connect(t, address)
	exec(t, operator, `BEGIN; `+lockRow)
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
	defer cancel()
	if err := commit(ctx, db, lockRow); err == nil {
		t.Error("a write got the lock of an open transaction")
	}
	exec(t, operator, `COMMIT`)
}

func TestIdleProcessSeesTheStalledCommitOfAnother(t *testing.T) {
	t.Parallel()
	server := servers.Postgres(t)
	standby := server.Standby(t, true)
	writer, idle := open(t, server.URL()+"&application_name=pod1"), open(t, server.URL()+"&application_name=pod2")
	standby.Stop()
	if err := commit(t.Context(), writer, insertRow); !queue.Is(err, queue.KindOutcomeUnknown) {
		t.Errorf("a commit without its standby returned %v", err)
	}
	awaitUnavailable(t, idle, "synchronous standby")
}

func TestFailedTransactionChangesNothing(t *testing.T) {
	address := servers.Database(t)
	db := open(t, address)
	err := db.Write(t.Context(), "write", func(ctx context.Context, tx *postgres.Tx) error {
		var b pgx.Batch
		b.Queue(insertRow)
		b.Queue(`DO $$ BEGIN RAISE disk_full; END $$`)
		return tx.Commit(ctx, &b)
	})
	if !queue.Is(err, queue.KindFull) {
		t.Errorf("got %v, want kind Full", err)
	}
	if value, err := db.Setting(t.Context(), "row", nil); value != nil || err != nil {
		t.Errorf("got the row %q, %v", value, err)
	}
}
