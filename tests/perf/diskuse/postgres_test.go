//go:build postgres

package diskuse

import (
	"cmp"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/pgblob"
	"github.com/spillway-mq/spillway/internal/store/meta/pgmeta"
	"github.com/spillway-mq/spillway/internal/store/postgres"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/servers"
)

// TestMixOnPostgreSQL runs for SPILLWAY_SOAK in real time, and for at least two days on the fast clock. Autovacuum does not
// follow that clock, so the test runs VACUUM once a day. It only logs the size of the tables, whose files rarely shrink.
func TestMixOnPostgreSQL(t *testing.T) {
	duration, err := time.ParseDuration(cmp.Or(os.Getenv("SPILLWAY_SOAK"), "0"))
	if err != nil {
		t.Fatalf("SPILLWAY_SOAK: %v", err)
	}
	url := servers.Postgres(t).URL()
	db, err := postgres.Open(t.Context(), url, postgres.Options{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(db.Close)
	began := time.Now()
	var shift atomic.Int64
	now := func() time.Time { return began.Round(0).Add(time.Duration(shift.Load())) }
	records := pgmeta.New(db.Bind(), pgmeta.Options{Clock: now, SweepEvery: time.Second})
	t.Cleanup(records.Close)
	objects := pgblob.New(db.Bind(), pgblob.Options{Clock: now})
	t.Cleanup(objects.Close)
	deps := system.Deps{Meta: records, Blob: objects, Clock: now, Profile: system.PostgreSQL()}
	m := newMix(t, deps, func(d time.Duration) { shift.Add(int64(d)) })
	conn, err := pgx.Connect(t.Context(), url)
	m.must(err)
	defer func() { _ = conn.Close(t.Context()) }()

	for m.elapsed < 2*day || time.Since(began) < duration {
		for range day / time.Hour {
			m.runHour()
		}
		m.must(conn.Exec(t.Context(), `VACUUM spillway.records, spillway.objects, spillway.chunks`))
		const query = `SELECT sum(pg_total_relation_size(relid))::bigint FROM pg_stat_user_tables WHERE schemaname = 'spillway'`
		var tables int64
		m.must(conn.QueryRow(t.Context(), query).Scan(&tables))
		stored, inObjects := m.bytesAfter(m.elapsed-eraseTime), m.objectBytes(objects)
		t.Logf("%v: %d MB sent, %d MB stored, %d MB of tables", m, m.bytesAfter(0)/mb, stored/mb, tables/mb)
		if inObjects > stored*11/10 {
			t.Fatalf("%v: the objects have %d bytes for %d bytes of bodies", m, inObjects, stored)
		}
	}
	m.fsck(records)
}

func (m *mix) objectBytes(objects blob.Store) (sum int64) {
	for _, prefix := range []string{blob.PrefixBatches, blob.PrefixSegments} {
		for after, more := "", true; more; {
			page, err := objects.List(m.t.Context(), prefix, after, queue.MaxPageSize)
			m.must(err)
			for _, info := range page.Objects {
				sum += info.Size
			}
			after, more = page.Next(), page.More
		}
	}
	return sum
}
