package bucketbackup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func TestDamageNamesTheLastTimeThatCanBeRestored(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket := newBucket(t)
		s := startServer(t, t.TempDir(), bucket)
		var filesBefore4 int
		for i := range 6 {
			settle()
			if i == 4 {
				filesBefore4 = len(bucket.names("/log/"))
			}
			s.set("a", fmt.Sprint(i))
			if i == 2 {
				time.Sleep(maxSnapshotAge)
			}
		}
		must(0, s.stop(time.Minute))
		intact, log, snapshots := bucket.files, bucket.names("/log/"), bucket.names("/snapshot/")
		damages := map[string]func(name string){
			"is missing": func(name string) { delete(bucket.files, name) },
			"is damaged": func(name string) {
				bucket.files[name] = slices.Concat(intact[name][:9], []byte{^intact[name][9]}, intact[name][10:])
			},
			"is damaged by a swap": func(name string) { bucket.files[name] = intact[log[1]] }, // another file under its name
		}
		for name, want := range map[string]string{log[filesBefore4]: "map[a:3]", snapshots[1]: "map[a:2]"} {
			for problem, damage := range damages {
				bucket.files = maps.Clone(intact)
				damage(name)
				_, _, err := restore(t, bucket, Selection{})
				found, ok := errors.AsType[*DamageError](err)
				if !ok || !queue.Is(err, queue.KindCorrupt) || !strings.HasSuffix(found.Problem, strings.TrimSuffix(problem, " by a swap")) {
					t.Fatalf("%s %s: got %v", name, problem, err)
				}
				wantRestored(t, bucket, found.LastRestorable, want)
			}
		}
	})
}

func TestSnapshotWithoutItsLastPartIsDamaged(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket, dir := newBucket(t), t.TempDir()
		before := openFolder(t, dir, nil)
		before.fillRecords(maxFileBytes)
		before.kill()
		must(0, startServer(t, dir, bucket).stop(time.Minute))
		delete(bucket.files, bucket.names("/snapshot/")[1])
		if _, _, err := restore(t, bucket, Selection{}); err == nil || !strings.Contains(err.Error(), "no earlier time can be restored") {
			t.Errorf("got %v", err)
		}
	})
}

func TestRestoreFromAnEmptyOrFailingBucket(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket := newBucket(t)
		if _, _, err := restore(t, bucket, Selection{}); !queue.Is(err, queue.KindNotFound) {
			t.Errorf("got %v from an empty bucket", err)
		}
		bucket.setFault(outage)
		if _, _, err := restore(t, bucket, Selection{}); !errors.Is(err, errOutage) {
			t.Errorf("got %v during an outage", err)
		}
	})
}

// backupOfTwoCuts returns a backup with the values a and b, and the time at which it had only a.
func backupOfTwoCuts(t *testing.T) (_ *memoryBucket, between queue.Millis) {
	s := startServer(t, t.TempDir(), newBucket(t))
	settle()
	s.set("a", "1")
	settle()
	between = now()
	settle()
	s.set("b", "2")
	must(0, s.stop(time.Minute))
	return s.bucket, between
}

func TestRestoreReportsAFolderThatCannotBeWritten(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket, _ := backupOfTwoCuts(t)
		file := filepath.Join(t.TempDir(), "file")
		must(0, os.WriteFile(file, nil, 0o600))
		_, err := Restore(t.Context(), bucket, RestoreOptions{}, file)
		if _, ok := errors.AsType[*os.PathError](err); !ok {
			t.Errorf("got %v, want the error of the file system", err)
		}
	})
}

func TestRestoreReportsItsProgress(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket, _ := backupOfTwoCuts(t)
		var got, want [][2]int
		restoreFolder(t, bucket, RestoreOptions{Progress: func(done, total int) { got = append(got, [2]int{done, total}) }})
		records := len(bucket.names("/snapshot/")) + len(bucket.names("/log/"))
		for done := range records + 1 {
			want = append(want, [2]int{done, records})
		}
		for bundles := range 3 {
			want = append(want, [2]int{records + bundles, records + 2})
		}
		if !slices.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
	})
}

func TestRestoreDoesNotTakeAnOutageForDamage(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket, _ := backupOfTwoCuts(t)
		for _, failing := range []string{"/snapshot/", "/log/", "/objects/"} {
			bucket.setFault(func(_ context.Context, request, name string) error {
				if request == "get" && strings.Contains(name, failing) {
					return errOutage
				}
				return nil
			})
			o := RestoreOptions{OnMissing: func(name string) { t.Errorf("%s is reported as missing", name) }}
			if _, err := Restore(t.Context(), bucket, o, t.TempDir()); !errors.Is(err, errOutage) || queue.Is(err, queue.KindCorrupt) {
				t.Errorf("%s: got %v", failing, err)
			}
		}
	})
}

func TestRestoreSaysWhyASelectionCannotBeRestored(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket, between := backupOfTwoCuts(t)
		wantError := func(selection Selection, kind queue.Kind, text string) {
			t.Helper()
			if _, _, err := restore(t, bucket, selection); !queue.Is(err, kind) || !strings.Contains(err.Error(), text) {
				t.Errorf("got %v, want %v with %q", err, kind, text)
			}
		}
		wantError(Selection{Generation: "unknown"}, queue.KindNotFound, `no generation "unknown"`)
		wantError(Selection{Time: 1}, queue.KindNotFound, "earliest")
		log := bucket.names("/log/")
		delete(bucket.files, log[len(log)-2]) // an earlier point must not be restored in its place
		wantError(Selection{Time: between}, queue.KindCorrupt, "is missing")
		delete(bucket.files, bucket.names("/snapshot/")[0])
		wantError(Selection{Time: 1}, queue.KindNotFound, "no state at or before")
	})
}
