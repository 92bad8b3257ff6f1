package diskuse

import (
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/backup"
	"github.com/spillway-mq/spillway/internal/store/blob/fileblob"
	"github.com/spillway-mq/spillway/internal/store/diskspace"
	"github.com/spillway-mq/spillway/internal/store/meta/boltmeta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// Every hour, the folder is at most 100 MB larger than 1.5 times the bodies that are stored or were dropped in the last three
// hours. No body that was dropped earlier is in an object file or a backup. The stores stay open for the whole year.
func TestYearInDataFolder(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f := openFolder(t)
		var closest float64
		for f.elapsed < 365*day {
			f.runHour()
			synctest.Wait() // for the stores' background work
			used, stored := diskspace.Allocated(f.dir), f.bytesAfter(f.elapsed-eraseTime)
			limit := stored*3/2 + 100*mb
			if used > limit {
				t.Fatalf("%v: the folder takes %d MB for %d MB of bodies, want at most %d MB", f, used/mb, stored/mb, limit/mb)
			}
			closest = max(closest, float64(used)/float64(limit))
			switch f.elapsed % (28 * day) {
			case eraseTime, time.Hour + eraseTime, backlogTime + eraseTime: // the deadlines of that day's drops
				f.checkObjectFiles()
				f.checkBackup()
			}
			if f.elapsed%(73*day) == 0 {
				t.Logf("%v: %d MB sent, %d MB stored, %d MB on disk", f, f.bytesAfter(0)/mb, stored/mb, used/mb)
			}
		}
		t.Logf("the folder reached %.0f%% of its limit", 100*closest)
		f.fsck(f.records)
	})
}

type folder struct {
	*mix
	dir     string
	objects *fileblob.Store
	records *boltmeta.Store
}

func openFolder(t *testing.T) *folder {
	f := &folder{dir: t.TempDir()}
	var err error
	if f.objects, err = fileblob.Open(filepath.Join(f.dir, backup.ObjectsName), time.Now, fileblob.Options{}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = f.objects.Close() })
	if f.records, err = boltmeta.Open(filepath.Join(f.dir, backup.MetaName), boltmeta.Options{}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = f.records.Close() })
	// The volume is never short, whatever the real one has left.
	disk := diskspace.New(f.dir, diskspace.Options{Measure: func(string) (total, free int64, _ error) { return 1 << 40, 1 << 40, nil }})
	f.mix = newMix(t, system.Deps{Meta: f.records, Blob: f.objects, Disk: disk, Profile: system.Embedded()}, time.Sleep)
	return f
}

// checkErased fails the test if a file has a body that should be gone. It returns the numbers of the file's bodies.
func (f *folder) checkErased(name string, content []byte) []int {
	numbers := labelsIn(content)
	for _, n := range numbers {
		if age := f.elapsed - f.droppedAt[n]; age >= eraseTime {
			f.t.Fatalf("%v: %s has body %d, which was dropped %v ago", f, name, n, age)
		}
	}
	return numbers
}

func (f *folder) checkObjectFiles() {
	f.must(filepath.WalkDir(filepath.Join(f.dir, backup.ObjectsName), func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		content, err := os.ReadFile(path)
		f.checkErased(path, content)
		return err
	}))
}

// checkBackup searches the files that a running server puts into a backup. They must have every body that is not dropped.
func (f *folder) checkBackup() {
	found := make([]bool, len(f.droppedAt))
	add := func(name string, size int64, _ time.Time, r io.Reader) error {
		content := make([]byte, size)
		_, err := io.ReadFull(r, content)
		for _, n := range f.checkErased("the backup's "+name, content) {
			found[n] = true
		}
		return err
	}
	release, err := f.objects.Hold(f.t.Context())
	f.must(err)
	defer release()
	snapshot, err := f.objects.CreateTemp()
	f.must(err)
	f.must(f.records.Snapshot(f.t.Context(), snapshot))
	info, err := snapshot.Stat()
	f.must(err)
	f.must(add(backup.MetaName, info.Size(), info.ModTime(), io.NewSectionReader(snapshot, 0, info.Size())))
	f.must(snapshot.Close())
	f.must(os.Remove(snapshot.Name()))
	files, err := f.objects.Files()
	f.must(err)
	f.must(files.Copy(add))
	for n, at := range f.droppedAt {
		if at > f.elapsed && !found[n] {
			f.t.Fatalf("%v: the backup lacks body %d", f, n)
		}
	}
}
