//go:build postgres

package postgres_test

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/internal/store/postgres"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/servers"
)

func TestAnotherDatabaseIsRefused(t *testing.T) {
	t.Parallel()
	const set = `UPDATE spillway.settings SET `
	for _, route := range []string{"direct", "transaction pooler"} {
		t.Run(route, func(t *testing.T) {
			t.Parallel()
			address := servers.Database(t)
			admin := connect(t, address)
			if route != "direct" {
				address = servers.PgBouncer(t, address)
			}
			db := open(t, address)
			if _, err := db.Deployment(t.Context()); err != nil {
				t.Fatal(err)
			}
			for _, c := range []struct{ change, undo, reason string }{
				{set + `value = value || 'x' WHERE name = 'deployment'`, set + `value = btrim(value, 'x') WHERE name = 'deployment'`, "deployment"},
				{set + `name = 'gone' WHERE name = 'deployment'`, set + `name = 'deployment' WHERE name = 'gone'`, "deployment"},
				{set + `value = '99' WHERE name = 'schema_version'`, set + `value = '1' WHERE name = 'schema_version'`, "upgrade Spillway"},
				{`ALTER SCHEMA spillway RENAME TO gone`, `ALTER SCHEMA gone RENAME TO spillway`, "no longer has Spillway's data"},
			} {
				exec(t, admin, c.change)
				if err := dial(t, db); err == nil || !strings.Contains(err.Error(), c.reason) {
					t.Errorf("%s: a new connection returned %v, want %q", c.change, err, c.reason)
				}
				awaitUnavailable(t, db, c.reason)
				exec(t, admin, c.undo)
				awaitRecovery(t, db)
			}
		})
	}
}

func TestOldPrimaryIsRefused_Smoke(t *testing.T) {
	t.Parallel()
	primary := servers.Postgres(t)
	open(t, primary.URL()) // creates the schema before the standby is copied
	standby := primary.Standby(t, false)
	db := open(t, servers.FailoverURL(primary, standby))
	before, err := db.Dial(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer before.Close(t.Context()) //nolint:errcheck // its server has crashed
	primary.Crash()
	standby.Promote()
	awaitRecovery(t, db)
	if !db.Outdated(before) {
		t.Error("a connection to the old primary does not count as outdated")
	}

	primary.Start()
	standby.Stop()
	awaitUnavailable(t, db, "on timeline 1, but this process has seen timeline 2")
	if err := db.Ready(); !strings.Contains(err.Error(), "restart all Spillway servers") {
		t.Errorf("the error does not say what to do after a restore: %v", err)
	}
	standby.Start()
	awaitRecovery(t, db)
	fillPool(t, db)
	if err := commit(t.Context(), db, insertRow); err != nil {
		t.Fatal(err)
	}
	const hasRow = `EXISTS (SELECT FROM spillway.settings WHERE name = 'row')`
	if primary.Holds(hasRow) || !standby.Holds(hasRow) {
		t.Error("the row was not written to the new primary alone")
	}
}

func TestWrongClockStopsCalls(t *testing.T) {
	t.Parallel()
	var offset atomic.Int64
	address := servers.Database(t)
	options := postgres.Options{Clock: func() time.Time { return time.Now().Add(time.Duration(offset.Load())) }}
	offset.Store(int64(2 * time.Hour))
	wantRefusal(t, address, options, queue.KindUnavailable, "ahead of the database's")

	offset.Store(int64(-30 * time.Second))
	log := new(syncLog)
	options.Logger = log.logger()
	db := openWith(t, address, options)
	log.await(t, "behind the database's")
	if got := db.Stats().ClockOffset; (got + 30*time.Second).Abs() > 2*time.Second {
		t.Errorf("got the offset %v, want -30s", got)
	}
	awaitRecovery(t, db)

	for _, step := range []time.Duration{queue.ClockSlack + 5*time.Second, -queue.ClockSlack - 5*time.Second} {
		offset.Store(int64(step))
		// The first call must fail, before the monitor has had a turn.
		err := db.Read(t.Context(), "read", func(context.Context, *pgx.Conn) error { return nil })
		if !queue.Is(err, queue.KindUnavailable) || !strings.Contains(err.Error(), "clock") || db.Ready() == nil {
			t.Errorf("after a step of %v: a call returned %v, and Ready %v", step, err, db.Ready())
		}
		offset.Store(0)
		awaitRecovery(t, db)
	}
}
