package osfile

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantOnlyFile(t *testing.T, path, content string) {
	t.Helper()
	got, err := os.ReadFile(path)
	must(t, err)
	entries, err := os.ReadDir(filepath.Dir(path))
	must(t, err)
	if string(got) != content || len(entries) != 1 {
		t.Errorf("got %q and the files %v, want %q and one file", got, entries, content)
	}
}

func TestReplaceLeavesTheOldOrTheNewFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	must(t, os.WriteFile(path+".new", []byte("left by a crash"), 0o600))
	for _, content := range []string{"first", "second"} {
		must(t, WriteFile(path, []byte(content), 0o600))
		wantOnlyFile(t, path, content)
	}
	temp, err := os.Create(path + ".partial")
	must(t, err)
	if err := Replace(path, temp, func(io.Writer) error { return io.ErrShortWrite }); !errors.Is(err, io.ErrShortWrite) {
		t.Errorf("got %v, want the error of the write", err)
	}
	wantOnlyFile(t, path, "second")
}

func TestSyncTakesFilesAndFolders(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	if err := Sync(path); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("a missing file: got %v", err)
	}
	f, err := os.Create(path)
	must(t, err)
	must(t, errors.Join(SyncData(f), f.Close(), Sync(path), Sync(filepath.Dir(path))))
	if SyncData(f) == nil {
		t.Error("a closed file was synced")
	}
}

func TestLinkErrorNamesHardLinks(t *testing.T) {
	for cause, want := range map[error]bool{syscall.ENOTSUP: true, syscall.ENOSYS: true, errLinkRefused: true, syscall.EEXIST: false, syscall.EACCES: false} {
		err := explainLinkError(&os.LinkError{Op: "link", Err: cause})
		if errors.Is(err, ErrNoHardLinks) != want || errors.Is(err, cause) == want {
			t.Errorf("%v: got %v", cause, err)
		}
	}
}

func TestIsFull(t *testing.T) {
	for err, want := range map[error]bool{
		nil: false, syscall.ENOSPC: true, fmt.Errorf("file resize error: %s", fullErrors[0].Error()): true,
		&fs.PathError{Op: "write", Path: "file too large", Err: syscall.EIO}: false,
	} {
		if IsFull(err) != want {
			t.Errorf("%v: want %t", err, want)
		}
	}
}

func TestIsBrokenPipe(t *testing.T) {
	r, w, err := os.Pipe()
	must(t, err)
	must(t, r.Close())
	if _, err := w.WriteString("x"); !IsBrokenPipe(err) {
		t.Errorf("got %v, want a broken pipe", err)
	}
	must(t, w.Close())
}
