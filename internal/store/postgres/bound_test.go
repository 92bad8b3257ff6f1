//go:build postgres

package postgres_test

import (
	"context"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/internal/store/postgres"
	"github.com/spillway-mq/spillway/tests/support/servers"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// A pooler keeps its clients' connections open while the server changes, so only the statement itself can notice.
func TestBoundRefusesAnotherServerBehindAPooler(t *testing.T) {
	t.Parallel()
	server := servers.Postgres(t)
	open(t, server.URL()) // creates the schema
	// Connect starts no monitor, which could notice first.
	db, err := postgres.Connect(t.Context(), servers.PgBouncer(t, server.URL()), postgres.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	bound, ctx := db.Bind(), wait.Context(t)
	readAndWrite := func() []error {
		return []error{
			bound.Query(ctx, "read", func(pgx.Rows) error { return nil }, `SELECT 1`),
			bound.Write(ctx, "write", func(ctx context.Context, tx *postgres.Tx) error { return tx.Commit(ctx, new(pgx.Batch)) }),
		}
	}
	for _, err := range readAndWrite() {
		if err != nil {
			t.Fatal(err)
		}
	}
	server.Stop()
	server.Start()
	for _, err := range readAndWrite() {
		if err == nil || !strings.Contains(err.Error(), "leads to another server") {
			t.Errorf("got %v, want a refusal of the other server", err)
		}
	}
}
