package bucketbackup

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/backup"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta/boltmeta"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// corruptObject replaces a text in the object files.
func corruptObject(s *server, from, to string) {
	found := false
	must(0, filepath.WalkDir(filepath.Join(s.dir, backup.ObjectsName), func(path string, _ fs.DirEntry, err error) error {
		if data, _ := os.ReadFile(path); bytes.Contains(data, []byte(from)) {
			found = true
			return os.WriteFile(path, bytes.ReplaceAll(data, []byte(from), []byte(to)), 0o600)
		}
		return err
	}))
	if !found {
		s.t.Fatal("no file has the text")
	}
}

func TestRepackingKeepsTheIntactCopy(t *testing.T) {
	for _, kind := range []string{"batch", "large", "upload", "restored", "export"} {
		t.Run(kind, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				bucket := newBucket(t)
				s := startServer(t, t.TempDir(), bucket, shortHistory)
				time.Sleep(cutInterval / 2)
				switch kind {
				case "upload":
					s.refer("a", s.upload("a", "intact-body"))
					s.refer("b", s.upload("b", "secret"))
				case "export":
					s.refer("a", must(s.objects.Put(t.Context(), blob.PrefixFiles+"t/a.parquet", strings.NewReader("intact-body"), blob.Expected{Size: 11})).Key)
					s.set("b", "secret")
				case "large":
					s.set("a", "intact-body"+strings.Repeat("x", 5<<20))
					s.set("b", "secret")
				default:
					s.set("a", "intact-body")
					s.set("b", "secret")
				}
				settle()
				if kind == "restored" {
					s.kill()
					s = startServer(t, restoreFolder(t, bucket, RestoreOptions{}), bucket, shortHistory)
					s.state()
				}
				s.remove("b")
				corruptObject(s, "intact-body", "rotten-body")
				time.Sleep(60 * time.Hour)
				if got, _, err := restore(t, bucket, Selection{}); err != nil || !strings.HasPrefix(got["a"], "intact") {
					t.Errorf("restored %.20q, %v; intact copy in the bucket: %v", got["a"], err, bucket.holds("intact-body"))
				}
				if got := s.shipper.Status(); bucket.holds("secret") && got == (Status{LastShipped: got.LastShipped}) {
					t.Error("the deleted body stays, and the status is clean")
				}
			})
		})
	}
}

type hookedRecords struct {
	Records
	afterPage func()
}

func (r hookedRecords) Entries(ctx context.Context, after string) ([]boltmeta.Entry, error) {
	defer r.afterPage()
	return r.Records.Entries(ctx, after)
}

func TestDeletionDuringASnapshotIsNoDamage(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket := newBucket(t)
		s := startServer(t, t.TempDir(), bucket)
		s.set("a", "1")
		settle()
		s.kill()
		s = startServer(t, s.dir, bucket, func(o *Options) { o.Records = hookedRecords{o.Records, settle} })
		s.state()
		time.Sleep(cutInterval / 2)
		s.remove("a")
		time.Sleep(50 * time.Hour)
		if got := s.shipper.Status(); got.DamagedObjects != 0 {
			t.Errorf("got %+v", got)
		}
	})
}

type failingListing struct {
	blob.Store
	failed atomic.Bool
}

func (l *failingListing) List(ctx context.Context, prefix, after string, limit int) (page blob.Page, _ error) {
	if !l.failed.Swap(true) {
		return page, errors.New("too many open files")
	}
	return l.Store.List(ctx, prefix, after, limit)
}

func TestFailedAuditIsRepeated(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket := newBucket(t)
		s := startServer(t, t.TempDir(), bucket)
		s.set("a", "secret")
		must(0, s.stop(time.Minute))
		s = openFolder(t, s.dir, nil)
		s.state()
		s.remove("a")
		s.kill()
		s = startServer(t, s.dir, bucket, shortHistory, func(o *Options) { o.Objects = &failingListing{Store: o.Objects} })
		time.Sleep(100 * time.Hour)
		if bucket.holds("secret") {
			t.Errorf("the deleted body stays; status %+v", s.shipper.Status())
		}
	})
}
