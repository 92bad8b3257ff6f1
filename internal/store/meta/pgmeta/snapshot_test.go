//go:build postgres

package pgmeta

import (
	"errors"
	"iter"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/tests/support/servers"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// hookedSpool calls a function before its first write.
type hookedSpool struct {
	*os.File
	once sync.Once
	hook func() error
}

func newSpool(t *testing.T, hook func() error) *hookedSpool {
	f, err := os.Create(filepath.Join(t.TempDir(), "spool"))
	must(t, err)
	t.Cleanup(func() { _ = f.Close() })
	return &hookedSpool{File: f, hook: hook}
}

func (s *hookedSpool) Write(b []byte) (n int, err error) {
	s.once.Do(func() { err = s.hook() })
	if err != nil {
		return 0, err
	}
	return s.File.Write(b)
}

const snapshotRecords = 2500

// loadVersion gives all records of a test the same version. The first write to the spool is during the first fetch.
func loadVersion(t *testing.T, s *Store, version meta.Version) {
	items := make([]meta.Item, snapshotRecords)
	for i := range items {
		items[i] = meta.Item{Record: &record.Lease{Name: name(i).Name, Owner: string(make([]byte, 100))}, Version: version}
	}
	must(t, s.Load(t.Context(), items))
}

func wantVersion(t *testing.T, items iter.Seq2[meta.Item, error], want meta.Version) {
	t.Helper()
	n := 0
	for item, err := range items {
		n++
		if err != nil || item.Version != want {
			t.Fatalf("record %d: got version %d, %v; want %d", n, item.Version, err, want)
		}
	}
	if n != snapshotRecords {
		t.Errorf("got %d records, want %d", n, snapshotRecords)
	}
}

func TestSnapshot(t *testing.T) {
	url := servers.Database(t)
	db := openDB(t, url)
	writer := newStore(t, db)
	const sessions = ` FROM pg_stat_activity WHERE datname = current_database() AND query LIKE 'FETCH%'`
	for name, url := range map[string]string{"directly": url, "through PgBouncer": servers.PgBouncer(t, url)} {
		t.Run("misses later writes, and ends its transaction before it is read, "+name, func(t *testing.T) {
			loadVersion(t, writer, 1)
			items, err := newStore(t, openDB(t, url)).Snapshot(t.Context(), newSpool(t, func() error {
				loadVersion(t, writer, 2)
				return nil
			}))
			must(t, err)
			if n := count(t, db, `SELECT count(*)`+sessions); n > 0 {
				t.Error("the transaction is still open")
			}
			wantVersion(t, items, 1)
		})
	}
	t.Run("starts over after losing its connection", func(t *testing.T) {
		loadVersion(t, writer, 1)
		items, err := writer.Snapshot(t.Context(), newSpool(t, func() error {
			execute(t, db, `SELECT pg_terminate_backend(pid, 10000)`+sessions)
			loadVersion(t, writer, 2)
			return nil
		}))
		must(t, err)
		wantVersion(t, items, 2)
	})
	t.Run("reports a full disk", func(t *testing.T) {
		loadVersion(t, writer, 1)
		if _, err := writer.Snapshot(t.Context(), newSpool(t, func() error { return syscall.ENOSPC })); !errors.Is(err, syscall.ENOSPC) {
			t.Errorf("got %v, want the error of the spool", err)
		}
	})
}

func TestSnapshotWaitsForTheStandby(t *testing.T) {
	primary := servers.Postgres(t)
	standby := primary.Standby(t, true)
	s := newStore(t, openDB(t, primary.URL()))
	standby.Stop()
	done, spool := make(chan error, 1), newSpool(t, func() error { return nil })
	go func() {
		_, err := s.Snapshot(t.Context(), spool)
		done <- err
	}()
	wait.For(t, "the snapshot to wait or return", func() bool {
		return len(done) > 0 || primary.Holds(`EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep')`)
	})
	if len(done) > 0 && <-done == nil {
		t.Error("the snapshot succeeded without the standby")
	}
	standby.Start()
}
