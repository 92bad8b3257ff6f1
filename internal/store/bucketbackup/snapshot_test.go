package bucketbackup

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func TestSnapshotIsDueOnlyIfItShortensARestore(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket := newBucket(t)
		s := startServer(t, t.TempDir(), bucket)
		settle()
		wantSnapshots := func(want int, after string) {
			t.Helper()
			settle()
			if got := len(slices.DeleteFunc(bucket.names("/snapshot/"), isLaterPart)); got != want {
				t.Errorf("%d snapshots after %s, want %d", got, after, want)
			}
		}
		s.set("a", strings.Repeat("x", minLogBytes))
		wantSnapshots(1, "objects have piled up")
		for range 56 { // a cut counts with its memory, which is a few percent more
			s.fillRecords(minLogBytes / 64)
			wantSnapshots(1, "some records were overwritten")
		}
		must(0, s.stop(time.Minute))
		s = startServer(t, s.dir, bucket)
		for range 8 {
			settle()
			s.fillRecords(minLogBytes / 64)
		}
		wantSnapshots(2, "the log has grown, across a restart")
		wantSnapshots(2, "nothing has changed")
		must(0, s.stop(time.Minute))
	})
}

func isLaterPart(name string) bool { return !strings.HasSuffix(name, "-000001") }

// Repacking uploads objects again. Frequent snapshots must not multiply that traffic, and the first restore point must not wait for it.
func TestOnlyTheDailySnapshotRepacks(t *testing.T) {
	for name, stop := range map[string]func(*server){
		"due by size": func(s *server) {
			shipper := s.shipper
			must(0, s.stop(time.Minute))
			shipper.inventory.index.schedule.logBytes = minLogBytes
			must(0, shipper.SaveCheckpoint())
		},
		"a day after a crash": func(s *server) {
			s.kill()
			time.Sleep(maxSnapshotAge)
		},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				bucket := newBucket(t)
				s := startServer(t, t.TempDir(), bucket)
				time.Sleep(cutInterval / 2) // so that both values are in one cut
				s.set("a", "1")
				s.set("b", "2")
				settle()
				s.remove("b")
				settle()
				stop(s)
				var bundles []int
				bucket.setFault(func(_ context.Context, request, name string) error {
					if request == "put" && strings.Contains(name, "/snapshot/") {
						bundles = append(bundles, len(bucket.names("/objects/")))
					}
					return nil
				})
				s = startServer(t, s.dir, bucket)
				time.Sleep(2*maxSnapshotAge + time.Hour)
				s.kill()
				if want := []int{1, 2}; !slices.Equal(bundles, want) {
					t.Errorf("the snapshots were stored after %v bundles, want %v", bundles, want)
				}
				wantRestored(t, bucket, 0, "map[a:1]")
			})
		})
	}
}

func TestFirstSnapshotIsRetriedWithGrowingPauses(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket, disk := newBucket(t), new(failingDisk)
		s := openFolder(t, t.TempDir(), nil)
		s.set("a", "1")
		s.kill()
		disk.failing.Store(true)
		s = startServer(t, s.dir, bucket, disk.underRecords)
		time.Sleep(20 * cutInterval) // between the attempts after 15 and 31 intervals
		disk.failing.Store(false)
		s.set("b", "2")
		time.Sleep(10 * cutInterval)
		if got := s.shipper.Status(); !errors.Is(got.Err, ErrFolderUnreadable) || got.Lag != 30*cutInterval {
			t.Errorf("got %+v before the next attempt", got)
		}
		time.Sleep(10 * cutInterval)
		if got := s.shipper.Status(); got != (Status{LastShipped: got.LastShipped}) {
			t.Errorf("got %+v after it", got)
		}
		wantRestored(t, bucket, 0, "map[a:1 b:2]")
	})
}

func TestDamagedRecordDoesNotPreventTheFirstRestorePoint(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s, disk := openFolder(t, t.TempDir(), nil), &failingDisk{flipsBits: true}
		s.set("a", "1")
		s.kill()
		disk.failing.Store(true)
		s = startServer(t, s.dir, newBucket(t), disk.underRecords)
		settle()
		if got := s.shipper.Status(); got.Lag != 0 || got.DamagedObjects != 1 {
			t.Errorf("got %+v, want no lag and the damage", got)
		}
		must(0, s.stop(time.Minute))
		s = startServer(t, s.dir, s.bucket) // takes an early snapshot, which has the repaired record
		settle()
		wantRestored(t, s.bucket, 0, "map[a:1]")
		if got := s.bucket.names("/snapshot/"); len(got) != 2 {
			t.Errorf("got the snapshots %v, want 2", got)
		}
	})
}
