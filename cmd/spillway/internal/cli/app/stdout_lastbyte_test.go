package app

import (
	"io"
	"os"
	"testing"
)

// TestReaderMayExitAfterTheLastByte covers `consume --max 1 | head -1`, which must acknowledge its message on every system.
func TestReaderMayExitAfterTheLastByte(t *testing.T) {
	t.Parallel()
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = w.Close() }()
	const line = "one line\n"
	go func() {
		_, _ = io.ReadFull(r, make([]byte, len(line)))
		_ = r.Close()
	}()
	out := NewStdoutWriter(w)
	if _, err := io.WriteString(out, line); err != nil {
		t.Fatal(err)
	}
	if err := out.Flush(); err != nil {
		t.Errorf("Flush returned %v, although the reader has read everything", err)
	}
}
