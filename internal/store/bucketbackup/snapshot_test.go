package bucketbackup

import (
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
