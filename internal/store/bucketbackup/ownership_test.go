package bucketbackup

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func TestEmptyFolderLeavesAnExistingBackupAlone(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket, dir := newBucket(t), t.TempDir()
		first := startServer(t, t.TempDir(), bucket)
		first.set("a", "1")
		must(0, first.stop(time.Minute))
		files := len(bucket.names(""))
		second := startServer(t, dir, bucket)
		second.set("b", "2")
		time.Sleep(2 * DefaultHistory)
		if err := second.stop(time.Minute); !errors.Is(err, ErrForeignBackup) || len(bucket.names("")) != files {
			t.Errorf("got %v, and the files %v", err, bucket.names(""))
		}
		wantRestored(t, bucket, 0, "map[a:1]")

		before := now()
		settle()
		startServer(t, dir, bucket, func(o *Options) { o.TakeOver = true })
		settle()
		wantRestored(t, bucket, 0, "map[b:2]")
		wantRestored(t, bucket, before, "map[a:1]")
	})
}

func TestRestoredFolderContinuesTheBackup(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket, dir := newBucket(t), t.TempDir()
		first := startServer(t, t.TempDir(), bucket)
		first.set("a", "1")
		settle()
		earlier := now()
		settle()
		first.set("a", "2")
		must(0, first.stop(time.Minute))
		settle()
		if got := must(Restore(t.Context(), bucket, Selection{Time: earlier}, dir)); got.Time > earlier || got.LastShipped <= earlier {
			t.Errorf("got %+v for %d", got, earlier)
		}
		second := startServer(t, dir, bucket)
		second.set("b", "3")
		settle()
		if got := second.shipper.Status(); got.Lag != 0 || got.Rivals != 0 || got.Err != nil {
			t.Errorf("got %+v", got)
		}
		wantRestored(t, bucket, 0, "map[a:1 b:3]")
	})
}

func TestTwoServersReportEachOtherAndKeepBothBackups(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket, dir := newBucket(t), t.TempDir()
		first := startServer(t, t.TempDir(), bucket)
		settle()
		must(Restore(t.Context(), bucket, Selection{}, dir))
		second := startServer(t, dir, bucket)
		for range 12 { // long enough for both to prune
			first.set("first", "1")
			settle()
			second.set("second", "2")
			time.Sleep(DefaultHistory / 6)
		}
		if got := first.shipper.Status(); got.Rivals != 1 || got.Lag != 0 {
			t.Errorf("got %+v", got)
		}
		if found := must(VerifyHistory(t.Context(), bucket, "", Restored{})); len(found) != 0 {
			t.Errorf("the pruned history has the damage %+v", found)
		}
		markers := bucket.names(markerPrefix)
		must(0, bucket.Delete(t.Context(), markers[0]))
		must(0, bucket.Put(t.Context(), markers[0], nil)) // as earlier versions have written it
		_, _, err := restore(t, bucket, Selection{})
		for i, origin := range []string{"", fmt.Sprintf("host %q, folder %q, ", must(os.Hostname()), dir)} {
			id, shipped := generationID(markers[i][len(markerPrefix):]), []*server{first, second}[i].shipper.Status().LastShipped
			want := fmt.Sprintf("--generation %s (%sbegan %s, last shipped %s)", id, origin, formatTime(id.began()), formatTime(shipped))
			if !queue.Is(err, queue.KindConflict) || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want a conflict with %s", err, want)
			}
		}
		for i, marker := range bucket.names(markerPrefix) {
			got, _, err := restore(t, bucket, Selection{Generation: marker[len(markerPrefix):]})
			if err != nil || len(got) != 1 || got[[]string{"first", "second"}[i]] == "" {
				t.Errorf("%s: restored %v, %v", marker, got, err)
			}
		}
	})
}

func TestEmptiedBucketGetsANewSnapshot(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket := newBucket(t)
		s := startServer(t, t.TempDir(), bucket)
		s.set("a", "1")
		time.Sleep(2 * checkInterval)
		must(0, bucket.Delete(t.Context(), bucket.names("")...))
		s.set("b", "2")
		settle()
		wantRestored(t, bucket, 0, "map[a:1 b:2]")
	})
}

func TestDeletedFileGetsANewSnapshotWithinAnHour(t *testing.T) {
	for _, folder := range []string{"/snapshot/", "/log/"} {
		faketime.Test(t, func(t *testing.T) {
			bucket := newBucket(t)
			s := startServer(t, t.TempDir(), bucket)
			settle()
			must(0, bucket.Delete(t.Context(), bucket.names(folder)[0]))
			s.set("a", "1")
			time.Sleep(pruneInterval + time.Minute)
			wantRestored(t, bucket, 0, "map[a:1]")
		})
	}
}
