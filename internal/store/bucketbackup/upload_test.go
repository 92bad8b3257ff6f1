package bucketbackup

import (
	"bytes"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func TestCorruptBatchIsReportedOnlyIfARecordNeedsIt(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := openFolder(t, t.TempDir(), nil)
		s.set("a", "intact and acknowledged")
		must(s.objects.Create(t.Context(), blob.PrefixBatches, []byte("intact and never acknowledged")))
		s.kill()
		pack := s.fileOf("a")
		must(0, os.WriteFile(pack, bytes.ReplaceAll(must(os.ReadFile(pack)), []byte("intact"), []byte("broken")), 0o600))
		s = startServer(t, s.dir, newBucket(t))
		settle()
		if got := s.shipper.Status(); got.DamagedObjects != 1 {
			t.Errorf("got %+v, want one damaged object", got)
		}
	})
}

func TestStopShipsObjectsThatHaveBecomeReadable(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		disk := new(failingDisk)
		s := startServer(t, t.TempDir(), newBucket(t), disk.underObjects)
		settle()
		disk.failing.Store(true)
		s.set("a", "1")
		settle()
		disk.failing.Store(false)
		must(0, s.stop(time.Minute))
		wantRestored(t, s.bucket, 0, "map[a:1]")
	})
}

func TestUnfinishedUploadContinuesAfterARestart(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket := newBucket(t)
		s := startServer(t, t.TempDir(), bucket)
		settle()
		bucket.setFault(failPuts("/objects/"))
		s.upload("a", "not submitted")
		settle()
		must(0, s.stop(time.Minute))
		bucket.setFault(nil)
		startServer(t, s.dir, bucket)
		settle()
		if !bucket.holds("not submitted") || len(bucket.names("/snapshot/")) != 1 {
			t.Errorf("got %v, want the upload and no further snapshot", bucket.names(""))
		}
	})
}

func TestExportedFileSharesNoBundle(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := openFolder(t, t.TempDir(), nil)
		s.set("a", "1")
		s.set("b", "2")
		for _, key := range []string{blob.PrefixFiles + "t/a.parquet", blob.PrefixSegments + "a", blob.PrefixSegments + "b"} {
			must(s.files.Put(t.Context(), key, strings.NewReader("x"), blob.Expected{Size: 1}))
		}
		s.kill()
		s = startServer(t, s.dir, newBucket(t))
		settle()
		if got := s.bucket.names("/objects/"); len(got) != 3 {
			t.Errorf("got %v, want one bundle each for the batches, the file and the merged objects", got)
		}
	})
}
