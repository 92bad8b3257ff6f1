//go:build postgres

package postgres_test

import (
	"bytes"
	"context"
	"log/slog"
	"net/url"
	"strings"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/internal/store/postgres"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/servers"
)

func TestCallsShareTheConnectionsThatALimitAllows(t *testing.T) {
	t.Parallel()
	server := servers.Postgres(t)
	server.Exec(`CREATE ROLE limited LOGIN PASSWORD 'limited' CONNECTION LIMIT 4`)
	address, err := url.Parse(server.URL())
	if err != nil {
		t.Fatal(err)
	}
	address.User = url.UserPassword("limited", "limited")
	var log bytes.Buffer
	db, err := postgres.Connect(t.Context(), address.String(), postgres.Options{Logger: slog.New(slog.NewTextHandler(&log, nil))})
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	hold := func(ctx context.Context, conn *pgx.Conn) error {
		_, err := conn.Exec(ctx, `SELECT pg_sleep(0.1)`)
		return err
	}
	if err := db.Read(t.Context(), "open one connection", hold); err != nil {
		t.Fatal(err)
	}

	var calls sync.WaitGroup
	for range 40 {
		calls.Go(func() {
			if err := db.Read(t.Context(), "read", hold); err != nil {
				t.Error(err)
			}
		})
	}
	calls.Wait()
	if warnings := strings.Count(log.String(), "lower pool_max_conns"); warnings != 1 {
		t.Errorf("got %d warnings about the limit, want 1:\n%s", warnings, &log)
	}

	// Without any connection there is nothing to wait for.
	server.Exec(`ALTER ROLE limited CONNECTION LIMIT 0`)
	server.Exec(`SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename = 'limited'`)
	if err := db.Read(t.Context(), "read", hold); !queue.Is(err, queue.KindUnavailable) {
		t.Errorf("with a limit of 0: got %v, want kind Unavailable", err)
	}

	// The pool returns to its full size once the limit is lifted.
	server.Exec(`ALTER ROLE limited CONNECTION LIMIT -1`)
	fillPool(t, db)
}
