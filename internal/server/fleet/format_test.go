//go:build postgres

package fleet_test

import (
	"errors"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/background/fsck"
	"github.com/spillway-mq/spillway/internal/server/fleet"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/postgres"
	"github.com/spillway-mq/spillway/internal/store/storeformat"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/servers"
)

// formatFixture is a database that no server of this version has used, with the format 10.
type formatFixture struct {
	*fleet.Stores
	t       *testing.T
	storage fleet.Storage
}

func newFormatFixture(t *testing.T) *formatFixture {
	f := &formatFixture{t: t, storage: fleet.Storage{Postgres: servers.Database(t)}}
	var err error
	if f.Stores, err = fleet.Open(t.Context(), f.storage, fleet.OpenOptions{Mode: fleet.ModeRestore}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(f.Close)
	f.put(&record.Format{Number: 10})
	return f
}

func (f *formatFixture) put(r meta.Record) {
	f.t.Helper()
	if err := meta.Commit(f.t.Context(), f.Meta, meta.Put{Record: r, Version: 1}); err != nil {
		f.t.Fatal(err)
	}
}

func (f *formatFixture) want(number record.FormatNumber, schema int) {
	f.t.Helper()
	gotNumber, err := storeformat.Read(f.t.Context(), f.Meta)
	gotSchema, schemaErr := f.DB.StoredVersion(f.t.Context())
	if err := errors.Join(err, schemaErr); err != nil || gotNumber != number || gotSchema != schema {
		f.t.Fatalf("got format %d, schema %d and %v, want %d and %d", gotNumber, gotSchema, err, number, schema)
	}
}

// runTools returns the errors of a repair and of a takeover.
func (f *formatFixture) runTools() []error {
	_, repairErr := fleet.Check(f.t.Context(), f.storage, fsck.Options{Repair: true}, nil, new(findings))
	_, takeoverErr := fleet.TakeOver(f.t.Context(), f.storage, fleet.TakeoverOptions{})
	return []error{repairErr, takeoverErr}
}

func TestOnlyAServerStampsADatabase_Smoke(t *testing.T) {
	t.Parallel()
	f := newFormatFixture(t)
	if err := errors.Join(f.runTools()...); err != nil {
		t.Fatal(err)
	}
	f.want(10, postgres.InitialSchemaVersion)

	old := &record.Server{ID: "old", Version: "v0+format.10", Address: "http://old.test", Heartbeat: queue.MillisOf(time.Now()), Interval: time.Minute}
	f.put(old)
	if _, err := tryStart(t, f.storage, io.Discard); !queue.Is(err, queue.KindConflict) || !strings.Contains(err.Error(), old.Address) {
		t.Fatalf("got %v, want a conflict that names the old server", err)
	}
	f.want(10, postgres.InitialSchemaVersion)

	old.Heartbeat = queue.MillisOf(time.Now().Add(-time.Hour))
	f.put(old)
	startAtOnce(t, 2, f.storage)
	f.want(storeformat.Writes, postgres.SchemaVersion)
}

func TestEverythingRefusesANewerDatabase(t *testing.T) {
	t.Parallel()
	f := newFormatFixture(t)
	running := startAtOnce(t, 1, f.storage)[0]
	f.put(&record.Format{Number: storeformat.Reads + 1})
	select {
	case <-running.Done():
	case <-time.After(time.Minute):
		t.Fatal("the server still runs")
	}
	_, startErr := tryStart(t, f.storage, io.Discard)
	for i, err := range append(f.runTools(), startErr, running.Err()) {
		if !errors.Is(err, storeformat.ErrNewer) {
			t.Errorf("error %d is %v, want a newer format", i, err)
		}
	}
}
