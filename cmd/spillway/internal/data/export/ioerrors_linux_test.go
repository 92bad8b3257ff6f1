package export

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

// Writes to /dev/full fail with ENOSPC. Writes to /dev/null succeed, and its fsync and ftruncate fail with EINVAL.

// TestExportReportsDiskErrors: the export fails, no output appears, and a restart on a healthy disk is complete.
func TestExportReportsDiskErrors(t *testing.T) {
	_, c := serve(t, 20)
	for name, tc := range map[string]struct {
		suffix, device string
		want           error
	}{
		"the state cannot be written":  {stateSuffix + ".new", "/dev/full", syscall.ENOSPC},
		"the state cannot be synced":   {stateSuffix + ".new", "/dev/null", syscall.EINVAL},
		"the output cannot be written": {partialSuffix, "/dev/full", syscall.EINVAL},
	} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "output")
			target, read := file(path)
			e := newExport(c, target, Form{Format: JSONL})
			if err := e.Open(t.Context()); err != nil {
				t.Fatal(err)
			}
			if err := errors.Join(os.RemoveAll(path+tc.suffix), os.Symlink(tc.device, path+tc.suffix)); err != nil {
				t.Fatal(err)
			}
			if counts, err := e.Run(t.Context()); !errors.Is(err, tc.want) || counts.Messages != 0 || read() != nil {
				t.Fatalf("got %+v, %v and an output of %d bytes, want %v", counts, err, len(read()), tc.want)
			}
			if err := errors.Join(os.RemoveAll(path+tc.suffix), target.Restart(t.Context())); err != nil {
				t.Fatal(err)
			}
			if _, err := run(t.Context(), newExport(c, target, Form{Format: JSONL})); err != nil {
				t.Fatal(err)
			}
			check(t, read(), 20)
		})
	}
}

func TestExportToStreamReportsFullDisk(t *testing.T) {
	_, c := serve(t, 20)
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer full.Close() //nolint:errcheck // nothing was written
	for _, form := range []Form{{JSONL, ""}, {CSV, "gz"}, {Parquet, ""}} {
		if _, err := run(t.Context(), newExport(c, &Stream{W: full}, form)); !errors.Is(err, syscall.ENOSPC) {
			t.Errorf("%v: %v", form, err)
		}
	}
}
