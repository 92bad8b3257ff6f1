//go:build unix

package main

import (
	"io"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

// Lambda runs the binary as another user, with the file mode that it had at build time.
func TestBinaryIsExecutableByLambda_Slow(t *testing.T) {
	root := module(t, "")
	o := opts(root)
	o.Starts = 0
	defer syscall.Umask(syscall.Umask(0o077))
	if err := build(t.Context(), o, io.Discard); err != nil {
		t.Fatal(err)
	}
	info, err := os.Stat(filepath.Join(root, "build", "one", "bootstrap"))
	if err != nil || info.Mode().Perm() != 0o755 {
		t.Errorf("%v, %v", info, err)
	}
}
