package bucketbackup

import (
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func TestSnapshotIsDueOnlyIfItShortensARestore(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		const objects = 5
		bucket, body := newBucket(t), strings.Repeat("x", minSavedBytes/(objects-1))
		s := startServer(t, t.TempDir(), bucket)
		settle()
		wantSnapshots := func(want int, after string) {
			t.Helper()
			settle()
			if got := len(slices.DeleteFunc(bucket.names("/snapshot/"), isLaterPart)); got != want {
				t.Errorf("%d snapshots after %s, want %d", got, after, want)
			}
		}
		for i := range objects {
			s.set(strconv.Itoa(i), body)
		}
		wantSnapshots(1, "objects have piled up")
		s.remove("0")
		s.remove("1")
		wantSnapshots(1, "less than half was deleted")
		s.remove("2")
		s.remove("3")
		wantSnapshots(2, "most was deleted")
		wantSnapshots(2, "nothing has changed")
		must(0, s.stop(time.Minute))
	})
}

func isLaterPart(name string) bool { return !strings.HasSuffix(name, "-000001") }
