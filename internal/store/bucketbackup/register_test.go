package bucketbackup

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/lib/backup"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func TestOutdatedRestoreOfAForkIsRefused(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket, a, b := forkedBackup(t)
		b.kill()
		id := string(must(readLineage(t.Context(), bucket)).generations()[0])
		dir := restoreFolder(t, bucket, RestoreOptions{Selection: Selection{Generation: id}})
		a.set("late", "1")
		must(0, a.stop(time.Minute))
		wantCheck(t, bucket, dir, ErrOutdated)
	})
}

func TestRolledBackRecordsAreRefused(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket := newBucket(t)
		s := startServer(t, t.TempDir(), bucket)
		must(0, s.stop(time.Minute))
		path := filepath.Join(s.dir, backup.MetaName)
		old := must(os.ReadFile(path))
		s = startServer(t, s.dir, bucket)
		s.set("a", "1")
		must(0, s.stop(time.Minute))
		must(0, os.WriteFile(path, old, 0o600))
		wantCheck(t, bucket, s.dir, ErrOutdated)
		wantCheck(t, newBucket(t), s.dir, nil)
		must(0, ForgetCommit(s.dir))
		wantCheck(t, bucket, s.dir, nil)
	})
}

func TestSlowListingStillRegisters(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket := newBucket(t)
		s := startServer(t, t.TempDir(), bucket)
		must(0, s.stop(time.Minute))
		bucket.setFault(func(ctx context.Context, _, name string) error {
			if name == dataPrefix {
				return backoff.Sleep(ctx, 90*time.Second)
			}
			return nil
		})
		s = startServer(t, s.dir, bucket, takeOver)
		time.Sleep(time.Hour)
		if got := s.shipper.Status(); got.LastShipped == 0 {
			t.Errorf("got %+v", got)
		}
	})
}

func TestStartDoesNotWaitForAHangingBucket(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket, dir := newBucket(t), t.TempDir()
		must(0, startServer(t, dir, bucket).stop(time.Minute))
		bucket.setFault(func(ctx context.Context, _, name string) error {
			if name != markerPrefix {
				<-ctx.Done()
			}
			return ctx.Err()
		})
		began := time.Now()
		if err := CheckBucket(t.Context(), bucket, dir, 3*time.Second); time.Since(began) > time.Minute {
			t.Errorf("waited %v: %v", time.Since(began), err)
		}
	})
}

func TestReturnToThePreviousPrefix(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket, dir := newBucket(t), t.TempDir()
		must(0, startServer(t, dir, bucket).stop(time.Minute))
		must(0, startServer(t, dir, newBucket(t)).stop(time.Minute))
		wantCheck(t, bucket, dir, nil)
	})
}

func TestDeletedMarkerIsNoFork(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket, dir := newBucket(t), t.TempDir()
		must(0, startServer(t, dir, bucket).stop(time.Minute))
		s := startServer(t, dir, bucket)
		s.set("a", "1")
		settle()
		must(0, bucket.Delete(t.Context(), bucket.names(markerPrefix)[1]))
		time.Sleep(2 * time.Hour)
		wantRestored(t, bucket, 0, "map[a:1]")
	})
}
