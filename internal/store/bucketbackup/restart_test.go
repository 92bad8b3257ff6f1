package bucketbackup

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

func TestWhatAStartUploads(t *testing.T) {
	for name, tc := range map[string]struct {
		// interrupt ends the server, and returns the folder of the next one.
		interrupt          func(*server) string
		snapshots, bundles int
		want               string
	}{
		"graceful stop": {func(s *server) string { return must(s.dir, s.stop(time.Minute)) }, 0, 0, "map[a:1]"},
		"restore":       {func(s *server) string { s.kill(); return restoreFolder(s.t, s.bucket, RestoreOptions{}) }, 0, 0, "map[a:1]"},
		"crash":         {func(s *server) string { s.kill(); return s.dir }, 1, 0, "map[a:1]"},
		"run without a backup": {func(s *server) string {
			offline := openFolder(s.t, must(s.dir, s.stop(time.Minute)), nil)
			offline.set("b", "2")
			offline.kill()
			return s.dir
		}, 1, 1, "map[a:1 b:2]"},
		"damaged journal": {func(s *server) string {
			must(0, s.stop(time.Minute))
			return must(s.dir, os.Truncate(filepath.Join(s.dir, JournalName), 20))
		}, 1, 1, "map[a:1]"},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				bucket := newBucket(t)
				s := startServer(t, t.TempDir(), bucket)
				s.set("a", "1")
				settle()
				startServer(t, tc.interrupt(s), bucket)
				settle()
				if snapshots, bundles := len(bucket.names("/snapshot/"))-1, len(bucket.names("/objects/"))-1; snapshots != tc.snapshots || bundles != tc.bundles {
					t.Errorf("uploaded %d snapshots and %d bundles, want %d and %d", snapshots, bundles, tc.snapshots, tc.bundles)
				}
				wantRestored(t, bucket, 0, tc.want)
			})
		})
	}
}

func TestRestartNeitherReadsFilesNorWaitsForAFullListing(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket, dir := newBucket(t), t.TempDir()
		must(0, startServer(t, dir, bucket).stop(time.Minute))
		bucket.setFault(func(ctx context.Context, _, name string) error {
			if name == dataPrefix {
				<-ctx.Done()
			}
			return ctx.Err()
		})
		bucket.takeRequests()
		s := startServer(t, dir, bucket)
		settle()
		if got, status := bucket.takeRequests(), s.shipper.Status(); got != "map[list:3 put:2]" || status.Lag != 0 {
			t.Errorf("got %s and %+v", got, status)
		}
	})
}

func TestDeferredChangesSurviveARestartWithoutOutdatingARestore(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket := newBucket(t)
		s := startServer(t, t.TempDir(), bucket, func(o *Options) { o.Tracker.Deferrable = func(string, []byte) bool { return true } })
		s.set("a", "1")
		settle()
		moved := restoreFolder(t, bucket, RestoreOptions{})
		s.refer("b", s.keys["a"])
		must(0, s.stop(time.Minute))
		wantCheck(t, bucket, moved, nil)
		must(0, startServer(t, s.dir, bucket).stop(time.Minute))
		wantRestored(t, bucket, 0, "map[a:1 b:1]")
	})
}

func (s *server) upload(name, content string) (key string) {
	sum := blob.NewCRC32C()
	must(sum.Write([]byte(content)))
	want := blob.Expected{Size: int64(len(content)), CRC32C: sum.Sum32()}
	return must(s.objects.Put(context.Background(), blob.PrefixUploads+name, strings.NewReader(content), want)).Key
}

func TestUploadDelaysNothingUntilAMessageRefersToIt(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket, large := newBucket(t), strings.Repeat("x", maxFileBytes)
		bucket.setFault(failPuts("-000002"))
		s := startServer(t, t.TempDir(), bucket)
		key := s.upload("large", large)
		for i, restart := range []func(){func() { must(0, s.stop(2*stopStepTimeout)) }, func() { s.kill() }, func() { s.kill() }} {
			s.refer("small", s.upload(fmt.Sprint(i), fmt.Sprint(i)))
			settle()
			wantRestored(t, bucket, 0, fmt.Sprintf("map[small:%d]", i))
			restart()
			s = startServer(t, s.dir, bucket)
		}
		settle()
		s.refer("large", key)
		s.upload("never-submitted", "not submitted")
		time.Sleep(time.Minute)
		wantRestored(t, bucket, 0, "map[small:2]")
		bucket.setFault(nil)
		time.Sleep(2 * maxPause)
		if got, _, err := restore(t, bucket, Selection{}); err != nil || got["large"] != large || !bucket.holds("not submitted") {
			t.Errorf("restored %d bytes, %v", len(got["large"]), err)
		}
	})
}

// Over weeks, a server is stopped, killed and restored, while values that share bundles are overwritten.
func TestHistoryStaysWholeAndDeletedValuesLeave(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		const history = 10 * time.Hour
		bucket, random := newBucket(t), rand.New(seed.Source(t))
		withHistory := func(o *Options) { o.History = history }
		s := startServer(t, t.TempDir(), bucket, withHistory)
		states, deleted := make(map[queue.Millis]string), make(map[string]time.Time)
		var previous queue.Millis
		for step := range 60 {
			before, action := s.state(), random.IntN(8)
			if action == 0 {
				bucket.setFault(outage) // the backup misses the deletions
			}
			for i := range random.IntN(5) {
				s.set(fmt.Sprint(random.IntN(12)), fmt.Sprint("secret-", step, "-", i))
			}
			settle()
			dir := s.dir
			switch action {
			case 0, 1:
				s.kill()
				bucket.setFault(nil)
			case 2:
				must(0, s.stop(time.Minute))
			case 3:
				s.kill()
				dir = restoreFolder(t, bucket, RestoreOptions{})
			case 4:
				s.kill()
				dir = restoreFolder(t, bucket, RestoreOptions{Selection: Selection{Time: previous}})
				// The new restore points need the files of that time, even if a snapshot had replaced them since.
				for value, at := range deleted {
					if due := at.Add(maxSnapshotAge); due.After(previous.Time()) && due.Before(time.Now()) {
						deleted[value] = time.Now().Add(-maxSnapshotAge)
					}
				}
			}
			if s.shipper == nil {
				wantCheck(t, bucket, dir, nil)
				s = startServer(t, dir, bucket, withHistory)
			}
			settle()
			after := s.state()
			previous, states[now()] = now(), fmt.Sprint(after)
			for name, value := range before {
				if after[name] != value {
					deleted[value] = time.Now()
				}
			}
			time.Sleep(time.Duration(1+random.IntN(8*60)) * time.Minute)

			maps.DeleteFunc(states, func(at queue.Millis, _ string) bool { return now().Sub(at) > history })
			for at, want := range states {
				wantRestored(t, bucket, at, want)
			}
			for value, at := range deleted {
				if time.Since(at) > history+25*time.Hour && bucket.holds(value) {
					t.Fatalf("step %d: the bucket has %s %v after its deletion", step, value, time.Since(at))
				}
			}
			if found, status := must(VerifyHistory(t.Context(), bucket, "", Restored{})), s.shipper.Status(); len(found) > 0 || status != (Status{LastShipped: status.LastShipped}) {
				t.Fatalf("step %d: got %+v and %+v", step, found, status)
			}
		}
		time.Sleep(history + 25*time.Hour)
		if files := len(bucket.names("")) - len(bucket.names("/objects/")); len(bucket.names("/snapshot/")) != 1 || files > 12 ||
			len(bucket.names("/objects/")) != len(s.shipper.inventory.liveBundles()) {
			t.Errorf("the idle backup has %v", bucket.names(""))
		}
	})
}

func TestCompactionWaitsForItsUploadsButNotForAnOutage(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket := newBucket(t)
		s := startServer(t, t.TempDir(), bucket)
		for i, want := range []time.Duration{0, maxMergeWait, 0} {
			settle()
			began, content := time.Now(), fmt.Sprint("merged", i)
			info := must(s.objects.Put(t.Context(), blob.PrefixSegments+content, strings.NewReader(content), blob.Expected{Size: 7}))
			if took := time.Since(began); took != want || bucket.holds(content) != (i == 0) {
				t.Errorf("merge %d took %v, want %v; the bucket has %v", i, took, want, bucket.names("/objects/"))
			}
			s.refer(fmt.Sprint(i), info.Key)
			bucket.setFault(outage)
		}
		bucket.setFault(nil)
		must(0, s.stop(time.Minute))
		wantRestored(t, bucket, 0, "map[0:merged0 1:merged1 2:merged2]")
	})
}
