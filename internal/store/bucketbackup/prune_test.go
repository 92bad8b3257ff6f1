package bucketbackup

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func clockOffset(offset time.Duration) func(*Options) {
	return func(o *Options) { o.Tracker.clock = func() time.Time { return time.Now().Add(offset) } }
}

func forkedBackup(t *testing.T) (bucket *memoryBucket, a, b *server) {
	bucket = newBucket(t)
	a = startServer(t, t.TempDir(), bucket)
	settle()
	b = startServer(t, restoreFolder(t, bucket, RestoreOptions{}), bucket)
	settle()
	a.set("a", "real")
	b.set("b", "test")
	settle()
	return bucket, a, b
}

func TestTakeOverKeepsBothBranchesAtTheHorizon(t *testing.T) {
	for _, winner := range []string{"original", "copy"} {
		t.Run(winner, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				bucket, a, b := forkedBackup(t)
				id := string(must(readLineage(t.Context(), bucket)).generations()[0])
				time.Sleep(30 * time.Hour)
				at := now()
				settle()
				a.kill()
				b.kill()
				startServer(t, map[string]string{"original": a.dir, "copy": b.dir}[winner], bucket, takeOver, shortHistory)
				time.Sleep(5 * time.Minute)
				if got, _, err := restore(t, bucket, Selection{Time: at, Generation: id}); err != nil {
					t.Errorf("the original, 5 minutes ago: %v, %v", got, err)
				}
				if got, _, err := restore(t, bucket, Selection{Time: at}); err == nil && got["a"] == "" {
					t.Errorf("--time silently restores %v", got)
				}
			})
		})
	}
}

func TestDamagedIndexAndLostObject(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket := newBucket(t)
		s := startServer(t, t.TempDir(), bucket, shortHistory)
		s.set("a", "intact-body")
		settle()
		must(0, s.files.Delete(t.Context(), s.keys["a"]))
		must(0, s.stop(time.Minute))
		must(0, os.Truncate(filepath.Join(s.dir, JournalName), 20))
		startServer(t, s.dir, bucket, shortHistory)
		time.Sleep(30 * time.Hour)
		wantMissing(t, bucket, "map[a:intact-body]", s.keys["a"])
	})
}

func TestFutureTimeDoesNotStopPruning(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket, dir := newBucket(t), t.TempDir()
		must(0, startServer(t, dir, bucket, clockOffset(365*24*time.Hour)).stop(time.Minute))
		s := startServer(t, dir, bucket, shortHistory)
		for i := range 6 {
			s.set("a", fmt.Sprint("secret-", i))
			time.Sleep(25 * time.Hour)
		}
		if bucket.holds("secret-0") {
			t.Errorf("%d bundles for one object, status %+v", len(bucket.names("/objects/")), s.shipper.Status())
		}
	})
}

func TestPastTimeDoesNotHideTheHistory(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket := newBucket(t)
		s := startServer(t, t.TempDir(), bucket)
		s.set("a", "good")
		time.Sleep(time.Hour)
		at := now()
		time.Sleep(time.Hour)
		s.set("a", "bad")
		must(0, s.stop(time.Minute))
		must(0, startServer(t, s.dir, bucket, clockOffset(-8*time.Hour)).stop(time.Minute))
		must(0, startServer(t, s.dir, bucket).stop(time.Minute))
		wantRestored(t, bucket, at, "map[a:good]")
	})
}

func TestLostStateStillDeletesDroppedBundles(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket := newBucket(t)
		s := startServer(t, t.TempDir(), bucket)
		for i := range 20 {
			s.set("a", fmt.Sprint("secret-", i))
			settle()
		}
		must(0, s.stop(time.Minute))
		must(0, os.Remove(filepath.Join(s.dir, StateName)))
		startServer(t, s.dir, bucket, takeOver, shortHistory)
		time.Sleep(100 * time.Hour)
		if bucket.holds("secret-18") {
			t.Errorf("%d bundles for one object", len(bucket.names("/objects/")))
		}
	})
}

// The branches count their log files independently, so the number at which one has dropped a bundle says nothing about the other.
func TestReplacedBranchKeepsTheBundlesThatItShares(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket := newBucket(t)
		a := startServer(t, t.TempDir(), bucket)
		a.set("shared", "1")
		settle()
		b := startServer(t, restoreFolder(t, bucket, RestoreOptions{}), bucket)
		settle()
		a.remove("shared")
		for range 10 {
			b.set("b", "2")
			settle()
		}
		time.Sleep(2 * maxSnapshotAge)
		a.kill()
		b.kill()
		replaced := must(readLineage(t.Context(), bucket)).latest()
		startServer(t, a.dir, bucket, takeOver, shortHistory)
		time.Sleep(30 * time.Minute)
		if got, _, err := restore(t, bucket, Selection{Generation: string(replaced)}); err != nil || got["shared"] != "1" {
			t.Errorf("restored %v, %v", got, err)
		}
	})
}

func TestUploadThatOutlastsTheHistory(t *testing.T) {
	for _, deleted := range []bool{false, true} {
		faketime.Test(t, func(t *testing.T) {
			bucket := newBucket(t)
			bucket.setFault(failPuts("-000002"))
			s := startServer(t, t.TempDir(), bucket, shortHistory)
			key := s.upload("large", "secret"+string(make([]byte, maxFileBytes)))
			time.Sleep(maxSnapshotAge + 4*time.Hour)
			if !bucket.holds("secret") {
				t.Error("the first part was pruned during the upload")
			}
			if deleted {
				must(0, s.objects.Delete(t.Context(), key))
				settle()
			}
			bucket.setFault(nil)
			time.Sleep(maxSnapshotAge + 4*time.Hour)
			if bucket.holds("secret") == deleted {
				t.Errorf("the bucket has %v; whether the upload was deleted is %t", bucket.names("/objects/"), deleted)
			}
		})
	}
}

func TestFailedPruningIsReportedAndRepeated(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket := newBucket(t)
		bucket.setFault(func(_ context.Context, request, _ string) error {
			if request == "delete" {
				return errOutage
			}
			return nil
		})
		s := startServer(t, t.TempDir(), bucket, shortHistory)
		s.set("a", "secret")
		settle()
		s.set("a", "2")
		time.Sleep(2 * maxSnapshotAge)
		if got := s.shipper.Status(); !errors.Is(got.CleanupErr, errOutage) {
			t.Errorf("got %+v while deletions fail", got)
		}
		bucket.setFault(nil)
		time.Sleep(2 * inspectInterval)
		if got := s.shipper.Status(); got.CleanupErr != nil || bucket.holds("secret") {
			t.Errorf("got %+v and %v afterwards", got, bucket.names(""))
		}
		wantRestored(t, bucket, 0, "map[a:2]")
	})
}
