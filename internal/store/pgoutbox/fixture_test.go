//go:build postgres

package pgoutbox

import (
	"context"
	"fmt"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/internal/store/outboxdb"
	"github.com/spillway-mq/spillway/tests/support/servers"
)

func TestMain(m *testing.M) { servers.Main(m) }

// fixture has an outbox and one connection of the application.
type fixture struct {
	*DB
	t    *testing.T
	ctx  context.Context
	url  string
	conn *pgx.Conn
}

func connect(t *testing.T, url string) *fixture {
	f := &fixture{t: t, ctx: t.Context(), url: url}
	f.DB, f.conn = must(Open(f.ctx, url)), must(pgx.Connect(f.ctx, url))
	t.Cleanup(f.close)
	return f
}

func installed(t *testing.T) *fixture {
	f := connect(t, servers.Database(t))
	must(f.Install(f.ctx, Grants{}))
	return f
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func (f *fixture) close() {
	f.Close()
	_ = f.conn.Close(context.Background())
}

func (f *fixture) exec(sql string, args ...any) {
	f.t.Helper()
	if _, err := f.conn.Exec(f.ctx, sql, args...); err != nil {
		f.t.Fatalf("%.200s: %v", sql, err)
	}
}

func (f *fixture) value(sql string) (v any) {
	f.t.Helper()
	f.want(sql, f.conn.QueryRow(f.ctx, sql).Scan(&v), nil)
	return v
}

func (f *fixture) want(what string, got, want any) {
	f.t.Helper()
	if fmt.Sprint(got) != fmt.Sprint(want) {
		f.t.Fatalf("%s: got %v, want %v", what, got, want)
	}
}

// take also refreshes the scan's start, as if a second had passed.
func (f *fixture) take(skip ...string) *outboxdb.Batch {
	clear(f.start.bounds)
	return must(f.Take(f.ctx, must(f.State(f.ctx)).Token, skip, outboxdb.MaxBatchRows))
}

// finish sets the held rows aside, and returns the bodies of the others.
func (f *fixture) finish(b *outboxdb.Batch) (bodies []string) {
	f.t.Helper()
	if b == nil {
		return nil
	}
	var sent []int64
	var held []outboxdb.Rejection
	for _, row := range b.Rows {
		if row.Held {
			held = append(held, outboxdb.Rejection{ID: row.ID, Code: outboxdb.CodeHeld})
		} else {
			sent, bodies = append(sent, row.ID), append(bodies, string(row.Body))
		}
	}
	f.want("finish", f.Finish(f.ctx, b.Token, sent, held, nil), nil)
	return bodies
}

func (f *fixture) drain(skip ...string) []string { return f.finish(f.take(skip...)) }
