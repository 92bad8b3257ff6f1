package local_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/local"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// The objects and the Parquet file are restored from the log of the first run, and from the snapshot of the second.
func TestRestoreFromBucketBeforeAMistake(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket := newFakeBucket()
		options := local.Options{Dir: t.TempDir(), Backup: local.ContinuousBackup{Bucket: bucket}}
		shipped := func() queue.Millis {
			time.Sleep(2 * time.Second)
			defer time.Sleep(time.Second)
			return queue.MillisOf(time.Now())
		}
		s := startInMemory(t, options)
		p := populateForBackup(t, s)
		inLog := shipped()
		stop(t, s)
		s = startInMemory(t, options)
		inSnapshot := shipped()
		hours := p.hours.Load()
		p = newLaggingProcess(t, s)
		p.hours.Store(hours)
		succeeds(t, p.sys.Topics.Delete(t.Context(), "doomed"))
		p.compactUntil("delete", func() bool { return p.deletes.Load() > 0 })
		stop(t, s)

		for _, at := range []queue.Millis{inLog, inSnapshot} {
			dir := t.TempDir()
			restored, err := new(local.Restorer).RestoreFromBucket(t.Context(), bucket, local.RestoreOptions{Selection: local.RestoreSelection{Time: at}}, dir)
			if err != nil || restored.Time > at || restored.LastShipped <= inSnapshot {
				t.Fatalf("got %+v and %v for the time %d", restored, err, at)
			}
			succeeds(t, options.Backup.CheckBucket(t.Context(), dir)) // a server on it may continue the backup
			verifyRestored(t, s, dir, startInMemory)
		}
	})
}

func TestRestoreFromBucketSyncsEveryFile(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket, dir := newFakeBucket(), t.TempDir()
		s := startInMemory(t, local.Options{Backup: local.ContinuousBackup{Bucket: bucket}})
		populateForBackup(t, s)
		stop(t, s)
		var synced []os.FileInfo
		succeeds(t, local.RestoreFromBucketWithSync(t.Context(), bucket, dir, func(path string) error {
			info, err := os.Stat(path)
			synced = append(synced, info)
			return err
		}))
		succeeds(t, filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
			if err == nil && !slices.ContainsFunc(synced, func(then os.FileInfo) bool { return os.SameFile(then, info) }) {
				t.Errorf("%s was not synced", path)
			}
			return err
		}))
	})
}
