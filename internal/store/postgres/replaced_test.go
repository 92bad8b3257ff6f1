//go:build postgres

package postgres_test

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/internal/store/postgres"
	"github.com/spillway-mq/spillway/internal/store/primary"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/servers"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// The steps in which pg_restore --clean replaces a table.
const (
	recreateRecords = `DROP TABLE spillway.records; CREATE TABLE spillway.records (key bytea NOT NULL, expires bigint, frame bytea NOT NULL);`
	loadRecords     = `INSERT INTO spillway.records VALUES ('key', 0, '');`
	indexRecords    = `ALTER TABLE spillway.records ADD PRIMARY KEY (key);`
	restoreRecords  = recreateRecords + loadRecords + indexRecords
)

func serve(t *testing.T, address string) *postgres.DB {
	t.Helper()
	return openWith(t, address, postgres.Options{Serving: true})
}

// boundCalls returns a call for each way in which a Bound sends statements. Two of them increment the record.
func boundCalls(ctx context.Context, b *postgres.Bound) []func() error {
	const increment = `UPDATE spillway.records SET expires = expires + 1 RETURNING true`
	return []func() error{
		func() error {
			return b.Query(ctx, "read", func(pgx.Rows) error { return nil }, `SELECT key FROM spillway.records WHERE key = 'absent'`)
		},
		func() error {
			return b.Write(ctx, "statement", func(ctx context.Context, tx *postgres.Tx) error {
				_, err := tx.CommitStatement(ctx, increment)
				return err
			})
		},
		func() error {
			return b.Write(ctx, "transaction", func(ctx context.Context, tx *postgres.Tx) error {
				var statements pgx.Batch
				statements.Queue(increment)
				return tx.Commit(ctx, &statements)
			})
		},
	}
}

func eachRoute(t *testing.T, test func(t *testing.T, address string, admin *pgx.Conn)) {
	for _, route := range []string{"direct", "transaction pooler"} {
		t.Run(route, func(t *testing.T) {
			t.Parallel()
			address := servers.Database(t)
			admin := connect(t, address)
			open(t, address).Close()
			exec(t, admin, loadRecords)
			if route != "direct" {
				address = servers.PgBouncer(t, address)
			}
			test(t, address, admin)
		})
	}
}

// Each call is already waiting for the table when the restore commits, so no check before the statement could stop it.
func TestNoStatementReachesRestoredData(t *testing.T) {
	t.Parallel()
	eachRoute(t, func(t *testing.T, address string, admin *pgx.Conn) {
		db, other := serve(t, address), serve(t, address)
		used := primary.Set{db.Bind().Primary().ID: true}
		for _, restore := range []string{restoreRecords, `TRUNCATE spillway.records;` + loadRecords} {
			for i := range boundCalls(t.Context(), nil) {
				call := boundCalls(wait.Context(t), db.Bind())[i]
				if err := call(); err != nil { // prepares the statements
					t.Fatal(err)
				}
				exec(t, admin, `BEGIN;`+restore)
				result := make(chan error, 1)
				go func() { result <- call() }()
				wait.For(t, "the call to wait for the table", func() bool {
					exec(t, admin, `SELECT pg_stat_clear_snapshot()`)
					return holds(t, admin, `EXISTS (SELECT FROM pg_stat_activity
						WHERE datname = current_database() AND wait_event_type = 'Lock' AND query NOT LIKE 'SET %')`)
				})
				exec(t, admin, `COMMIT`)
				if err := <-result; !errors.Is(err, primary.ErrReplaced) || !holds(t, admin, `(SELECT expires = 0 FROM spillway.records)`) {
					t.Fatalf("call %d after %s returned %v, want ErrReplaced and no change", i, restore, err)
				}
				wantDial(t, other, "after the restore")
				id := db.Bind().Primary().ID
				if otherID := other.Bind().Primary().ID; used[id] || otherID != id {
					t.Fatalf("the servers have the IDs %v and %v, want the same new one", id, otherID)
				}
				used[id] = true
			}
		}
	})
}

func TestMaintenanceKeepsThePrimary(t *testing.T) {
	t.Parallel()
	eachRoute(t, func(t *testing.T, address string, admin *pgx.Conn) {
		bound := serve(t, address).Bind()
		for _, command := range []string{`VACUUM FULL spillway.records, spillway.settings`, `CLUSTER spillway.records USING records_pkey`} {
			for i, call := range boundCalls(wait.Context(t), bound) {
				exec(t, admin, command)
				if err := call(); err != nil {
					t.Fatalf("call %d after %s: %v", i, command, err)
				}
			}
		}
		if !holds(t, admin, `(SELECT expires = 4 FROM spillway.records)`) {
			t.Error("the four writes did not take effect once each")
		}
		// Running servers of earlier versions would not notice a new incarnation.
		if serve(t, address).Bind().Primary().ID != bound.Primary().ID || holds(t, admin, hasIncarnation) {
			t.Error("the ID has changed")
		}
	})
}

const hasIncarnation = `EXISTS (SELECT FROM spillway.settings WHERE name = 'incarnation')`

func TestPartlyLoadedDataIsRefused(t *testing.T) {
	t.Parallel()
	eachRoute(t, func(t *testing.T, address string, admin *pgx.Conn) {
		db := serve(t, address)
		exec(t, admin, recreateRecords+loadRecords)
		for i, call := range boundCalls(wait.Context(t), db.Bind()) {
			if err := call(); !queue.Is(err, queue.KindUnavailable) {
				t.Errorf("call %d returned %v, want Unavailable", i, err)
			}
		}
		awaitUnavailable(t, db, "wait for the restore")
		wantRefusal(t, address, postgres.Options{Serving: true}, queue.KindUnavailable, "wait for the restore")
		if holds(t, admin, hasIncarnation+` OR (SELECT expires > 0 FROM spillway.records)`) {
			t.Error("a server has written during the restore")
		}
		exec(t, admin, indexRecords)
		awaitRecovery(t, db)

		exec(t, admin, `TRUNCATE spillway.records`)
		awaitUnavailable(t, db, "unless a restore is running")
		exec(t, admin, loadRecords)
		awaitRecovery(t, db)
	})
}

func TestRestoreWhileNoServerRunsChangesTheID(t *testing.T) {
	t.Parallel()
	eachRoute(t, func(t *testing.T, address string, admin *pgx.Conn) {
		before := serve(t, address)
		before.Close()
		exec(t, admin, restoreRecords)
		open(t, address)
		if holds(t, admin, hasIncarnation) {
			t.Error("a process that is no server has changed the settings")
		}
		first, second := serve(t, address).Bind().Primary().ID, serve(t, address).Bind().Primary().ID
		if first == before.Bind().Primary().ID || second != first {
			t.Errorf("the servers have the IDs %v and %v, want the same new one", first, second)
		}
	})
}

// The old cluster has failed over once, and keeps its sessions open after the switch.
func TestSwitchToAnotherClusterIsFinal(t *testing.T) {
	t.Parallel()
	old, next := servers.Postgres(t).Standby(t, false), servers.UnrelatedPostgres(t)
	old.Promote()
	next.Exec(`CREATE TABLE shifts_oids ()`)
	for _, server := range []*servers.PostgresServer{old, next} {
		open(t, server.URL()).Close()
		server.Exec(loadRecords + `CREATE ROLE limited LOGIN PASSWORD 'limited' IN ROLE pg_read_all_data, pg_write_all_data;
			REVOKE EXECUTE ON FUNCTION pg_control_system FROM PUBLIC`)
	}
	address := servers.FailoverURL(old, next)
	_, hosts, _ := strings.Cut(address, "@")
	limited := "postgres://limited:limited@" + hosts
	processes := []*postgres.DB{serve(t, address), serve(t, limited)}
	oldAdmin := connect(t, old.URL())

	exec(t, oldAdmin, `ALTER DATABASE postgres SET default_transaction_read_only = on`)
	for _, db := range processes {
		wantDial(t, db, "after the switch")
	}
	wait.For(t, "the sessions on the old cluster to end", func() bool {
		return holds(t, oldAdmin, `NOT EXISTS (SELECT FROM pg_stat_activity WHERE application_name = 'spillway')`)
	})
	for _, db := range processes {
		for _, call := range boundCalls(wait.Context(t), db.Bind()) {
			if err := call(); err != nil {
				t.Fatal(err)
			}
		}
	}
	if !next.Holds(`(SELECT expires = 4 FROM spillway.records) AND NOT ` + hasIncarnation) {
		t.Error("want all writes on the new cluster, and no incarnation")
	}

	exec(t, oldAdmin, `ALTER DATABASE postgres RESET default_transaction_read_only`)
	next.Stop()
	for _, db := range processes {
		awaitUnavailable(t, db, "if you went back to it on purpose, restart all Spillway servers")
	}
}

// Logical replication copies neither sequences nor unlogged tables, and rejects updates of a table without a replica identity.
func TestSchemaSupportsLogicalReplication(t *testing.T) {
	t.Parallel()
	address := servers.Database(t)
	open(t, address)
	var unsupported []string
	err := connect(t, address).QueryRow(t.Context(), `SELECT array_agg(relname::text) FROM pg_class c
		WHERE relnamespace = 'spillway'::regnamespace AND relkind <> 'i' AND NOT (relkind = 'r' AND relpersistence = 'p' AND relreplident = 'd'
			AND (relnatts = 0 OR EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND indisprimary)))`).Scan(&unsupported)
	if err != nil || len(unsupported) > 0 {
		t.Errorf("got the unsupported relations %v and the error %v", unsupported, err)
	}
}
