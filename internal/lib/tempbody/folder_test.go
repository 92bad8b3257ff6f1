//go:build linux || darwin

package tempbody

import (
	"encoding/json"
	"errors"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

func TestSharedVectors(t *testing.T) {
	t.Parallel()
	var vectors struct {
		Cases []struct {
			Name                      string
			Size, Capacity, Free, Own int64
			Verdict                   Verdict
		}
	}
	text, err := os.ReadFile("../../../sdk/testdata/temporary-space.json")
	if err == nil {
		err = json.Unmarshal(text, &vectors)
	}
	if err != nil || len(vectors.Cases) == 0 {
		t.Fatalf("got %d cases, %v", len(vectors.Cases), err)
	}
	for _, c := range vectors.Cases {
		if got := classify(c.Size, c.Capacity, c.Free, c.Own); got != c.Verdict {
			t.Errorf("%s: got %s, want %s", c.Name, got, c.Verdict)
		}
	}
}

func TestVerdictFollowsTheCause(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		cause syscall.Errno
		size  int64
		want  Verdict
		text  string
	}{
		{syscall.EFBIG, 5, NeverFits, "at least 5 bytes"},
		{syscall.ENOSPC, math.MaxInt64, NeverFits, "bytes are free"},
		{syscall.ENOSPC, 0, Crowded, "bytes are free"},
		{syscall.EDQUOT, 5, Unusable, "is unusable"},
		{syscall.EROFS, 5, Unusable, "is unusable"},
	} {
		err := Diagnose(&fs.PathError{Op: "write", Path: "body", Err: row.cause}, row.size)
		if text := err.Error(); err.Verdict != row.want || !errors.Is(err, row.cause) || !strings.Contains(text, row.text) || !strings.Contains(text, os.TempDir()) {
			t.Errorf("%v: got %s: %v, want %s", row.cause, err.Verdict, err, row.want)
		}
	}
}

func TestOwnBytesAreThoseOfReservedAndTrackedFiles(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir())
	before := ownBytes()
	dir, err := new(Namer).Reserve()
	if err != nil {
		t.Fatal(err)
	}
	scratch, err := os.CreateTemp("", "")
	if err != nil {
		t.Fatal(err)
	}
	untrack := Track(scratch)
	err = errors.Join(scratch.Truncate(20), os.Mkdir(dir.Path, 0o700), os.WriteFile(filepath.Join(dir.Path, "body"), []byte("abc"), 0o600))
	held := ownBytes() - before
	untrack()
	err = errors.Join(err, dir.Remove())
	if left := ownBytes() - before; errors.Join(err, scratch.Close()) != nil || held != 23 || left != 0 {
		t.Errorf("got %d and then %d bytes, and %v", held, left, err)
	}
}
