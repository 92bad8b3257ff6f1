package bucketbackup

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/backup"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/fileblob"
	"github.com/spillway-mq/spillway/internal/store/meta/boltmeta"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

const beyondHistory = DefaultHistory + 2*maxSnapshotAge

func (s *server) fileOf(name string) string {
	return fileblob.File(filepath.Join(s.dir, backup.ObjectsName), s.keys[name])
}

func TestObjectsThatTheDiskHasLostStayInTheBackup(t *testing.T) {
	for _, graceful := range []bool{true, false} {
		faketime.Test(t, func(t *testing.T) {
			bucket := newBucket(t)
			s := openFolder(t, t.TempDir(), nil)
			s.set("a", "1")
			s.set("deleted", "in the same bundle")
			s.kill()
			s = startServer(t, s.dir, bucket)
			s.state()
			settle()
			s.remove("deleted")
			if !graceful {
				s.kill()
			}
			must(0, errors.Join(s.stop(time.Minute), os.Remove(s.fileOf("a"))))
			startServer(t, s.dir, bucket).set("b", "2")
			time.Sleep(beyondHistory)
			wantRestored(t, bucket, 0, "map[a:1 b:2]")
		})
	}
}

// wantMissing checks that a restore fails, that the time that it names has the state whole, and that OnMissing gets the names.
func wantMissing(t *testing.T, bucket *memoryBucket, whole string, names ...string) (dir string) {
	t.Helper()
	_, _, err := restore(t, bucket, Selection{})
	found, ok := errors.AsType[*DamageError](err)
	if !ok || !found.OnlyBodies || found.LastRestorable == 0 {
		t.Fatalf("got %v, want missing bodies and an earlier time", err)
	}
	wantRestored(t, bucket, found.LastRestorable, whole)
	var missing []string
	dir = restoreFolder(t, bucket, RestoreOptions{OnMissing: func(name string) { missing = append(missing, name) }})
	if !slices.Equal(missing, names) {
		t.Errorf("got the missing %v, want %v", missing, names)
	}
	return dir
}

func TestRestoreWithADamagedBundle(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket := newBucket(t)
		s := startServer(t, t.TempDir(), bucket)
		for _, name := range []string{"a", "b", "c", "d", "e", "f"} {
			s.set(name, "1")
			time.Sleep(13 * time.Hour)
		}
		s.kill()
		damaged := bucket.names("/objects/")[3]
		bucket.files[damaged][20]++
		next := startServer(t, wantMissing(t, bucket, "map[a:1 b:1 c:1]", damaged, s.keys["d"]), bucket)
		settle()
		if got := next.shipper.Status(); got.DamagedObjects != 0 || got.Lag != 0 {
			t.Errorf("the restored server reports %+v for a loss that was accepted", got)
		}
		time.Sleep(beyondHistory)
		next.kill()
		next = startServer(t, restoreFolder(t, bucket, RestoreOptions{}), bucket)
		if found := must(VerifyHistory(t.Context(), bucket, "", Restored{})); len(found) > 0 {
			t.Errorf("got %+v", found)
		}
		next.remove("d")
		settle()
		wantRestored(t, bucket, 0, "map[a:1 b:1 c:1 e:1 f:1]")
	})
}

// failingDisk fails the reads of objects and of snapshots while failing is set.
type failingDisk struct {
	blob.Store
	Records
	failing atomic.Bool
	// flipsBits damages a record instead of failing its page.
	flipsBits bool
}

var errDisk = &queue.Error{Op: "read", Kind: queue.KindUnavailable, Message: "input/output error"}

func (d *failingDisk) underObjects(o *Options) { d.Store, o.Objects = o.Objects, d }
func (d *failingDisk) underRecords(o *Options) { d.Records, o.Records = o.Records, d }

func (d *failingDisk) Open(ctx context.Context, key string, span blob.Span) (io.ReadCloser, blob.Info, error) {
	if d.failing.Load() {
		return nil, blob.Info{}, errDisk
	}
	return d.Store.Open(ctx, key, span)
}

func (d *failingDisk) Entries(ctx context.Context, after string) ([]boltmeta.Entry, error) {
	page, err := d.Records.Entries(ctx, after)
	switch {
	case !d.failing.Load():
	case d.flipsBits && len(page) > 0:
		page[0].Value[4]++
	case !d.flipsBits && len(page) == 0:
		return nil, errDisk
	}
	return page, err
}

func TestUnreadableObjectIsReportedUntilItIsShipped(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket, disk := newBucket(t), new(failingDisk)
		s := startServer(t, t.TempDir(), bucket, disk.underObjects)
		s.set("a", "1")
		settle()
		disk.failing.Store(true)
		s.set("b", "2")
		time.Sleep(2 * maxSnapshotAge)
		wantMissing(t, bucket, "map[a:1]", s.keys["b"])
		during := s.shipper.Status()
		disk.failing.Store(false)
		time.Sleep(2 * checkInterval)
		if after := s.shipper.Status(); during.DamagedObjects != 1 || after.DamagedObjects != 0 {
			t.Errorf("got %+v, and then %+v", during, after)
		}
		wantRestored(t, bucket, 0, "map[a:1 b:2]")
	})
}

func TestLogContinuesIfASnapshotFails(t *testing.T) {
	for _, disk := range []*failingDisk{{}, {flipsBits: true}} {
		faketime.Test(t, func(t *testing.T) {
			bucket := newBucket(t)
			s := startServer(t, t.TempDir(), bucket)
			s.set("a", "1")
			must(0, s.stop(time.Minute))
			disk.failing.Store(true)
			var log strings.Builder
			s = startServer(t, s.dir, bucket, disk.underRecords, func(o *Options) { o.Logger = slog.New(slog.NewTextHandler(&log, nil)) })
			s.set("b", "2")
			time.Sleep(beyondHistory)
			s.set("c", "3")
			settle()
			if got := s.shipper.Status(); !errors.Is(got.SnapshotErr, ErrFolderUnreadable) || got.Lag != 0 || got.Err != nil {
				t.Errorf("got %+v", got)
			}
			wantRestored(t, bucket, 0, "map[a:1 b:2 c:3]")
			disk.failing.Store(false)
			time.Sleep(2 * inspectInterval)
			if got := s.shipper.Status(); got.SnapshotErr != nil || len(bucket.names("/snapshot/")) != 2 {
				t.Errorf("got %+v and %v after the repair", got, bucket.names("/snapshot/"))
			}
			wantRestored(t, bucket, 0, "map[a:1 b:2 c:3]")
			s.kill()
			if n := strings.Count(log.String(), "a snapshot for the backup has failed"); n != 1 {
				t.Errorf("the failure was logged %d times, want once", n)
			}
		})
	}
}

func TestFailingSnapshotAfterACrashNeitherFillsNorPrunesTheBucket(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket, disk := newBucket(t), new(failingDisk)
		s := startServer(t, t.TempDir(), bucket)
		s.set("a", "1")
		settle()
		s.kill()
		s = openFolder(t, s.dir, nil)
		s.fillRecords(maxFileBytes)
		s.kill()
		disk.failing.Store(true)
		s = startServer(t, s.dir, bucket, disk.underRecords, shortHistory)
		time.Sleep(5 * time.Hour)
		if err := s.stop(time.Minute); !errors.Is(err, ErrFolderUnreadable) || len(bucket.names("/snapshot/")) != 2 {
			t.Errorf("got %v and %v, want the failure and the part of one attempt", err, bucket.names("/snapshot/"))
		}
		wantRestored(t, bucket, 0, "map[a:1]")
	})
}
