package bucketbackup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// shipHistory returns a backup with two generations, the first of which has two snapshots.
func shipHistory(t *testing.T) *memoryBucket {
	bucket, dir := newBucket(t), t.TempDir()
	s := startServer(t, dir, bucket)
	for i := range 4 {
		settle()
		s.set("a", fmt.Sprint(i))
		if i == 1 {
			time.Sleep(maxSnapshotAge)
		}
	}
	must(0, s.stop(time.Minute))
	settle()
	must(0, startServer(t, dir, bucket).stop(time.Minute))
	return bucket
}

func TestVerifyHistoryReportsTheTimesThatCannotBeRestored(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket := shipHistory(t)
		intact, c := bucket.files, must(readCatalog(t.Context(), bucket))
		if found := must(VerifyHistory(t.Context(), bucket, "", Restored{})); len(found) != 0 {
			t.Fatalf("an intact backup has %+v", found)
		}
		var mu sync.Mutex
		reads := make(map[logFile]map[string]bool)
		for _, point := range slices.DeleteFunc(slices.Clone(c.log), func(f logFile) bool { return !f.isPoint() }) {
			reads[point] = make(map[string]bool)
			bucket.setFault(func(_ context.Context, _, name string) error {
				mu.Lock()
				defer mu.Unlock()
				reads[point][name] = true
				return nil
			})
			restoreFolder(t, bucket, RestoreOptions{Selection: Selection{Time: point.time}})
		}
		bucket.setFault(nil)
		for _, name := range bucket.names(dataPrefix) {
			for _, problem := range []string{"is missing", "is damaged"} {
				bucket.files = maps.Clone(intact)
				bucket.files[name] = []byte("other content")
				if problem == "is missing" {
					delete(bucket.files, name)
					if name == c.log[len(c.log)-1].name() {
						continue // without its last file, a log looks as if its server had stopped earlier
					}
				}
				found := must(VerifyHistory(t.Context(), bucket, "", Restored{}))
				if len(found) != 1 || !strings.HasSuffix(found[0].Problem, problem) {
					t.Fatalf("%s %s: got %+v", name, problem, found)
				}
				for i, point := range c.log {
					if i+1 < len(c.log) && c.log[i+1].time == point.time || i > 0 && c.log[i-1].time == point.time {
						continue // times do not distinguish these points
					}
					lost := point.time >= found[0].From && (found[0].Until == 0 || point.time < found[0].Until)
					if needed := reads[point][name]; point.isPoint() && lost != needed {
						t.Errorf("%s %s: got %+v, but whether %s needs the file is %t", name, problem, found, point.name(), needed)
					}
				}
			}
		}
	})
}

func TestVerifyHistorySkipsTheObjectsThatTheRestoreHasRead(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket := shipHistory(t)
		restored := must(Restore(t.Context(), bucket, RestoreOptions{}, t.TempDir()))
		bucket.takeRequests()
		must(VerifyHistory(t.Context(), bucket, "", restored))
		if got, want := bucket.takeRequests(), fmt.Sprintf("map[get:%d list:2]", len(bucket.names(dataPrefix))-1); got != want {
			t.Errorf("got the requests %s, want %s", got, want)
		}
		denied := &queue.Error{Kind: queue.KindDenied}
		bucket.setFault(func(_ context.Context, request, _ string) error {
			return map[string]error{"get": denied}[request]
		})
		if _, err := VerifyHistory(t.Context(), bucket, "", restored); !errors.Is(err, denied) {
			t.Errorf("got %v, want the error of the bucket", err)
		}
	})
}

func TestVerifyHistoryFindsASnapshotWithoutItsLastPart(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket, dir := newBucket(t), t.TempDir()
		before := openFolder(t, dir, nil)
		before.fillRecords(maxFileBytes)
		before.kill()
		must(0, startServer(t, dir, bucket).stop(time.Minute))
		parts := bucket.names("/snapshot/")
		delete(bucket.files, parts[len(parts)-1])
		if found := must(VerifyHistory(t.Context(), bucket, "", Restored{})); len(found) != 1 || found[0].Until != 0 {
			t.Errorf("got %+v", found)
		}
	})
}

func TestVerifyHistoryIgnoresPruning(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket := shipHistory(t)
		intact, c := bucket.files, must(readCatalog(t.Context(), bucket))
		var old []string
		for _, f := range c.log[:c.snapshots[1].snapshot-1] {
			old = append(old, f.name())
		}
		old = append(old, c.snapshots[0].name())
		// Pruning has deleted some files before the listing, deletes one between the listing and the reads, and goes on slowly.
		for done := range old {
			bucket.files = maps.Clone(intact)
			must(0, bucket.Delete(t.Context(), old[:done]...))
			var pruning sync.WaitGroup
			begin := sync.OnceFunc(func() {
				must(0, bucket.Delete(t.Context(), old[done]))
				pruning.Go(func() {
					for _, name := range old[done+1:] {
						time.Sleep(relistPause - time.Second)
						must(0, bucket.Delete(t.Context(), name))
					}
				})
			})
			bucket.setFault(func(_ context.Context, request, _ string) error {
				if request == "get" {
					begin()
				}
				return nil
			})
			if found := must(VerifyHistory(t.Context(), bucket, "", Restored{})); len(found) != 0 {
				t.Errorf("after %d deletions: got %+v", done, found)
			}
			pruning.Wait()
		}
	})
}

// The points that were shipped during the upload of the oldest remaining snapshot need one that has been pruned.
func TestVerifyHistoryIgnoresPointsWhoseSnapshotWasPruned(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket := newBucket(t)
		bucket.setFault(func(_ context.Context, request, name string) error {
			if request == "put" && strings.Contains(name, "/snapshot/") {
				time.Sleep(time.Minute)
			}
			return nil
		})
		s := startServer(t, t.TempDir(), bucket)
		time.Sleep(time.Hour)
		s.set("a", "1")
		time.Sleep(maxSnapshotAge + time.Second)
		s.set("a", "2")
		time.Sleep(DefaultHistory + 3*inspectInterval)
		if c := must(readCatalog(t.Context(), bucket)); c.log[0].snapshot == 0 || c.hasSnapshot(c.log[0]) {
			t.Fatalf("the log does not begin with such a point: %v", bucket.names(""))
		}
		if found := must(VerifyHistory(t.Context(), bucket, "", Restored{})); len(found) != 0 {
			t.Errorf("got %+v", found)
		}
	})
}
