package bucketbackup

import (
	"errors"
	"fmt"
	"os"
	"slices"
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
		if got := must(Restore(t.Context(), bucket, RestoreOptions{Selection: Selection{Time: earlier}}, dir)); got.Time > earlier || got.LastShipped <= earlier {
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
		must(Restore(t.Context(), bucket, RestoreOptions{}, dir))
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
		markers, ids := bucket.names(markerPrefix), must(readLineage(t.Context(), bucket)).generations()
		must(0, bucket.Delete(t.Context(), markers[0]))
		must(0, bucket.Put(t.Context(), markers[0], nil)) // as earlier versions have written it
		_, _, err := restore(t, bucket, Selection{})
		for i, origin := range []string{"", fmt.Sprintf("host %q, folder %q, ", must(os.Hostname()), dir)} {
			id, shipped := ids[i], []*server{first, second}[i].shipper.Status().LastShipped
			want := fmt.Sprintf("--generation %s (%sbegan %s, last shipped %s)", id, origin, formatTime(id.began()), formatTime(shipped))
			if !queue.Is(err, queue.KindConflict) || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want a conflict with %s", err, want)
			}
		}
		for i, id := range ids {
			got, _, err := restore(t, bucket, Selection{Generation: string(id)})
			if err != nil || len(got) != 1 || got[[]string{"first", "second"}[i]] == "" {
				t.Errorf("%s: restored %v, %v", id, got, err)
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
		time.Sleep(checkInterval + cutInterval)
		wantRestored(t, bucket, 0, "map[a:1 b:2]")

		must(0, bucket.Delete(t.Context(), bucket.names("")...))
		must(0, s.stop(time.Minute))
		wantRestored(t, bucket, 0, "map[a:1 b:2]")
	})
}

func TestDeletedFileGetsANewSnapshotWithinAnHour(t *testing.T) {
	for _, folder := range []string{"/snapshot/", "/log/", "/objects/", markerPrefix} {
		faketime.Test(t, func(t *testing.T) {
			bucket := newBucket(t)
			s := startServer(t, t.TempDir(), bucket)
			settle()
			s.set("a", "1")
			time.Sleep(10 * time.Hour)
			must(0, bucket.Delete(t.Context(), bucket.names(folder)[0]))
			time.Sleep(time.Hour)
			wantRestored(t, bucket, 0, "map[a:1]")
		})
	}
}

func takeOver(o *Options)     { o.TakeOver = true }
func shortHistory(o *Options) { o.History = time.Hour }

func wantCheck(t *testing.T, bucket Bucket, dir string, want error) {
	t.Helper()
	if err := CheckBucket(t.Context(), bucket, dir, 0); !errors.Is(err, want) {
		t.Errorf("the check of a start returned %v, want %v", err, want)
	}
}

func TestFolderThatLacksShippedChangesIsOutdated(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket, copied := newBucket(t), t.TempDir()
		s := startServer(t, t.TempDir(), bucket)
		for i := range 98 { // up to the end of the first range that logEndsAt lists
			settle()
			s.set("a", fmt.Sprint(i))
		}
		var early string
		for range 3 {
			settle()
			early = restoreFolder(t, bucket, RestoreOptions{})
			wantCheck(t, bucket, early, nil)
			s.set("a", "newer")
			settle()
			wantCheck(t, bucket, early, ErrOutdated)
		}
		must(0, os.CopyFS(copied, os.DirFS(s.dir)))
		s.set("a", "newest")
		settle()
		s.kill()
		wantCheck(t, bucket, copied, ErrOutdated)
		wantCheck(t, bucket, s.dir, nil)

		first, second := restoreFolder(t, bucket, RestoreOptions{}), restoreFolder(t, bucket, RestoreOptions{})
		must(0, startServer(t, first, bucket).stop(time.Minute))
		wantCheck(t, bucket, second, ErrOutdated)
		wantCheck(t, bucket, s.dir, ErrOutdated)

		must(0, startServer(t, early, bucket, takeOver).stop(time.Minute))
		wantRestored(t, bucket, 0, "map[a:newer]")
		wantCheck(t, bucket, first, ErrOutdated)
	})
}

func TestCopyCannotReplaceAQuietServer(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket := newBucket(t)
		original := startServer(t, t.TempDir(), bucket, shortHistory)
		original.set("a", "real")
		time.Sleep(3 * maxSnapshotAge)
		files := bucket.names("")
		copied := startServer(t, restoreFolder(t, bucket, RestoreOptions{}), bucket, shortHistory)
		copied.state()
		copied.set("a", "test")
		for _, wait := range []time.Duration{4 * checkInterval, 3 * maxSnapshotAge} {
			time.Sleep(wait)
			if a, b := original.shipper.Status(), copied.shipper.Status(); a.Rivals != 1 || b.Rivals != 1 {
				t.Errorf("after %v, the servers report %+v and %+v", wait, a, b)
			}
		}
		if _, _, err := restore(t, bucket, Selection{}); !queue.Is(err, queue.KindConflict) || !isSubsequence(files, bucket.names("")) {
			t.Errorf("got %v and the files %v, want a conflict and all of %v", err, bucket.names(""), files)
		}

		must(0, errors.Join(copied.stop(time.Minute), original.stop(time.Minute)))
		wantCheck(t, bucket, original.dir, nil)
		original = startServer(t, original.dir, bucket, shortHistory, takeOver)
		time.Sleep(maxSnapshotAge + 3*time.Hour)
		wantRestored(t, bucket, 0, "map[a:real]")
		if got := original.shipper.Status(); got.Rivals != 0 || len(bucket.names("/objects/")) != 1 {
			t.Errorf("got %+v and the files %v after the choice", got, bucket.names(""))
		}
	})
}

func TestOrderDoesNotDependOnClocks(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket, dir := newBucket(t), t.TempDir()
		for i, offset := range []time.Duration{0, 10 * time.Minute, 0, -time.Hour, 1000 * time.Hour, 0} {
			s := startServer(t, dir, bucket, clockOffset(offset))
			s.set("a", fmt.Sprint(i))
			time.Sleep(2 * checkInterval)
			if i%2 == 0 {
				s.kill()
			}
			must(0, s.stop(time.Minute))
			wantRestored(t, bucket, 0, fmt.Sprintf("map[a:%d]", i))
			wantCheck(t, bucket, dir, nil)
		}
	})
}

func TestDrillNeverShipsToItsSource(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket, other := newBucket(t), newBucket(t)
		s := startServer(t, t.TempDir(), bucket)
		s.set("a", "1")
		must(0, s.stop(time.Minute))
		bucket.name = "production"
		dir := restoreFolder(t, bucket, RestoreOptions{Drill: true})
		wantRefused := func() {
			t.Helper()
			files := bucket.names("")
			if err := startServer(t, dir, bucket, takeOver).stop(time.Minute); !errors.Is(err, ErrDrill) || !slices.Equal(files, bucket.names("")) {
				t.Errorf("got %v and the files %v", err, bucket.names(""))
			}
		}
		wantRefused()
		must(0, startServer(t, dir, other).stop(time.Minute))
		wantRestored(t, other, 0, "map[a:1]")
		bucket.name = "an alias of production"
		wantRefused()
		bucket.name = "production"
		clear(bucket.files)
		wantRefused()
	})
}

func TestRunWithoutARestorePointLeavesNoBackup(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket := newBucket(t)
		bucket.setFault(failPuts("/log/"))
		s := startServer(t, t.TempDir(), bucket)
		s.set("a", "1")
		settle()
		s.kill()
		if _, _, err := restore(t, bucket, Selection{}); !errors.Is(err, ErrNoBackup) {
			t.Errorf("got %v", err)
		}
		wantCheck(t, bucket, t.TempDir(), nil)
	})
}

func TestQuietServerReportsABucketThatIsForeignOrUnreachable(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket, other := newBucket(t), newBucket(t)
		must(0, startServer(t, t.TempDir(), other).stop(time.Minute))
		s := startServer(t, t.TempDir(), bucket)
		time.Sleep(10 * time.Hour)
		bucket.setFault(outage)
		time.Sleep(time.Hour)
		if got := s.shipper.Status(); !errors.Is(got.CheckErr, errOutage) {
			t.Errorf("got %+v during an outage", got)
		}
		bucket.setFault(nil)
		must(0, bucket.do(t.Context(), "replace", "", func() { bucket.files = other.files }))
		time.Sleep(2 * checkInterval)
		if got := s.shipper.Status(); !errors.Is(got.Err, ErrForeignBackup) {
			t.Errorf("got %+v for another folder's backup", got)
		}
	})
}
