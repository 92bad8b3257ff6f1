package local_test

import (
	"bytes"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/pkg/local"
)

var errDisk = errors.New("the disk has failed")

// fullDisk accepts a number of bytes, and then fails.
type fullDisk struct{ free int }

func (d *fullDisk) Write(b []byte) (int, error) {
	n := min(len(b), d.free)
	d.free -= n
	if n < len(b) {
		return n, errDisk
	}
	return n, nil
}

// serverWithObjects has one message in a pack and one in a file of its own.
func serverWithObjects(t *testing.T) *server {
	t.Helper()
	s := start(t, local.Options{})
	p := newLaggingProcess(t, s)
	p.produce("t", topics.Config{}, 20_000)
	p.produce("t", topics.Config{}, 1<<20)
	return s
}

func sampleBackup(t *testing.T) []byte {
	t.Helper()
	var file bytes.Buffer
	succeeds(t, serverWithObjects(t).Backup(t.Context(), &file))
	return file.Bytes()
}

func wantEmpty(t *testing.T, dir string) {
	t.Helper()
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("left behind: %v, %v", left, err)
	}
}

func TestBackupReportsFullDisk(t *testing.T) {
	s := serverWithObjects(t)
	for _, free := range []int{0, 1 << 20} {
		if err := s.Backup(t.Context(), &fullDisk{free}); !errors.Is(err, errDisk) {
			t.Errorf("a running server, %d bytes free: got %v, want the disk's error", free, err)
		}
	}
	stop(t, s)
	whole, err := local.Backup(t.Context(), s.Dir(), io.Discard)
	succeeds(t, err)
	for _, free := range []int{0, 1 << 20, int(whole.Bytes) - 1} {
		if _, err := local.Backup(t.Context(), s.Dir(), &fullDisk{free}); !errors.Is(err, errDisk) {
			t.Errorf("a stopped server, %d of %d bytes free: got %v, want the disk's error", free, whole.Bytes, err)
		}
	}
}

// Every file must be synced at its full size, and every folder with its final entries, or a power loss would lose data.
func TestRestoreSyncsEverything(t *testing.T) {
	type state struct {
		info    fs.FileInfo
		entries []string
	}
	stateOf := func(path string) state {
		info, err := os.Stat(path)
		succeeds(t, err)
		entries, _ := fs.Glob(os.DirFS(path), "*")
		return state{info, entries}
	}
	var synced []state
	parent := t.TempDir()
	succeeds(t, local.RestoreWithSync(t.Context(), bytes.NewReader(sampleBackup(t)), filepath.Join(parent, "new", "data"), func(path string) error {
		synced = append(synced, stateOf(path))
		return nil
	}))
	objects := 0
	succeeds(t, filepath.WalkDir(parent, func(path string, entry fs.DirEntry, err error) error {
		succeeds(t, err)
		now := stateOf(path)
		if entry.Type().IsRegular() && now.info.Size() == 0 { // a lock
			return nil
		}
		if entry.Type().IsRegular() && strings.Contains(path, "objects") {
			objects++
		}
		// The metadata store opens meta.db after the copy, and syncs its own changes.
		anySize := entry.IsDir() || entry.Name() == "meta.db"
		if !slices.ContainsFunc(synced, func(then state) bool {
			return os.SameFile(then.info, now.info) && slices.Equal(then.entries, now.entries) && (anySize || then.info.Size() == now.info.Size())
		}) {
			t.Errorf("%s was not synced in its final state", path)
		}
		return nil
	}))
	if objects < 2 {
		t.Errorf("the backup has %d objects, want a pack and a file", objects)
	}
}

// Each sync fails in turn. The folder must be left so that the restore can be repeated.
func TestRestoreReportsFailedSync(t *testing.T) {
	file := sampleBackup(t)
	for failing := 1; ; failing++ {
		parent, calls := t.TempDir(), 0
		err := local.RestoreWithSync(t.Context(), bytes.NewReader(file), filepath.Join(parent, "data"), func(string) error {
			calls++
			if calls == failing {
				return errDisk
			}
			return nil
		})
		if calls < failing {
			succeeds(t, err)
			return
		}
		if !errors.Is(err, errDisk) {
			t.Errorf("sync %d fails: got %v, want the disk's error", failing, err)
		}
		wantEmpty(t, parent)
	}
}

func TestRestoreReportsReadError(t *testing.T) {
	file := sampleBackup(t)
	for _, readable := range []int{0, 2000, len(file) / 2, len(file)} {
		dir := t.TempDir()
		in := io.MultiReader(bytes.NewReader(file[:readable]), iotest.ErrReader(errDisk))
		if _, err := new(local.Restorer).Restore(t.Context(), in, dir); !errors.Is(err, errDisk) {
			t.Errorf("a read error after %d of %d bytes: got %v, want that error", readable, len(file), err)
		}
		wantEmpty(t, dir)
	}
}

// Another process puts a file into the folder while the backup is unpacked.
func TestRestoreKeepsWhatAppearsMeanwhile(t *testing.T) {
	dir := t.TempDir()
	other := filepath.Join(dir, "meta.db")
	err := local.RestoreWithSync(t.Context(), bytes.NewReader(sampleBackup(t)), dir, func(string) error {
		return os.WriteFile(other, []byte("other data"), 0o600)
	})
	if kept, _ := os.ReadFile(other); err == nil || string(kept) != "other data" {
		t.Errorf("got the file %.20q and the error %v, want the file unchanged and an error", kept, err)
	}
}
