package bucketbackup

import (
	"errors"
	"fmt"
	"maps"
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
