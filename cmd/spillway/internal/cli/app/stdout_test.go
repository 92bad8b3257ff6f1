//go:build linux

package app

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// TestStdoutWriterDetectsUnreadOutput verifies that unread output is detected however late the reader exits, and that a
// reader that continues gets every byte.
func TestStdoutWriterDetectsUnreadOutput(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		// takes is the number of bytes that the reader reads, or 0 for all. think is how long it then waits before
		// exiting.
		takes int
		think time.Duration
		want  error
	}{
		"reads everything":          {0, 0, nil},
		"reads everything slowly":   {0, 50 * time.Millisecond, nil},
		"exits early":               {10, 0, ErrReaderGone},
		"exits early after a pause": {10, 100 * time.Millisecond, ErrReaderGone},
		"exits without reading":     {-1, 0, ErrReaderGone},
		"stays without reading":     {-1, 10 * time.Second, nil},
		"exits after the last byte": {100, 0, nil},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				r, w, err := os.Pipe()
				if err != nil {
					t.Fatal(err)
				}
				defer func() { _ = w.Close() }()
				out := NewStdoutWriter(w)
				buffered := bufio.NewWriterSize(out, 16)
				read := make(chan string, 1)
				var finished atomic.Bool
				go func() {
					defer func() { _ = r.Close() }()
					text, block := "", make([]byte, 64)
					for row.takes == 0 || len(text) < row.takes {
						// A blocked read would stop the bubble's clock, so the reader polls.
						for unreadBytes(t, r) == 0 && !finished.Load() {
							time.Sleep(time.Millisecond)
						}
						n, err := r.Read(block)
						text += string(block[:n])
						if err != nil {
							break
						}
						if row.takes == 0 {
							time.Sleep(row.think)
						}
					}
					time.Sleep(row.think)
					read <- text
				}()
				var sent strings.Builder
				for i := range 10 {
					line := fmt.Sprintf("line %04d\n", i)
					sent.WriteString(line)
					_, err = buffered.WriteString(line)
				}
				if err == nil {
					err = errors.Join(buffered.Flush(), out.Flush())
				}
				if (err == nil) != (row.want == nil) || !errors.Is(err, row.want) {
					t.Errorf("got error %v, want %v", err, row.want)
				}
				_ = w.Close()
				finished.Store(true)
				text := <-read
				if (row.takes == 0 || row.takes == 100) && text != sent.String() {
					t.Errorf("the reader got %q", text)
				}
			})
		})
	}
}

// unreadBytes returns the number of bytes in a pipe.
func unreadBytes(t *testing.T, pipe *os.File) int {
	n, err := unix.IoctlGetInt(int(pipe.Fd()), unix.TIOCINQ)
	if err != nil {
		t.Error(err)
	}
	return n
}

// TestStdoutWriterDoesNotBufferFiles verifies that writes to a file or a buffer are not held back.
func TestStdoutWriterDoesNotBufferFiles(t *testing.T) {
	t.Parallel()
	f, err := os.CreateTemp(t.TempDir(), "")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = f.Close() }()
	var buffer bytes.Buffer
	for _, w := range []io.Writer{f, &buffer} {
		out := NewStdoutWriter(w)
		if _, err := io.WriteString(out, "text"); err != nil || out.Flush() != nil {
			t.Errorf("got write error %v and flush error %v, want none", err, out.Flush())
		}
	}
	if text, err := os.ReadFile(f.Name()); err != nil || string(text) != "text" || buffer.String() != "text" {
		t.Errorf("got %q in the file and %q in the buffer (error %v), want \"text\" in both", text, buffer.String(), err)
	}
}

// TestClosedTerminalCountsAsReaderGone verifies that a closed terminal counts as a reader that has exited.
func TestClosedTerminalCountsAsReaderGone(t *testing.T) {
	t.Parallel()
	master, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = master.Close() }()
	fd := int(master.Fd())
	number, err := unix.IoctlGetInt(fd, unix.TIOCGPTN)
	if err != nil || unix.IoctlSetPointerInt(fd, unix.TIOCSPTLCK, 0) != nil {
		t.Fatal(err)
	}
	terminal, err := os.OpenFile(fmt.Sprintf("/dev/pts/%d", number), os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = terminal.Close() }()
	if err := ReaderGone(terminal); err != nil {
		t.Errorf("open terminal: got %v, want nil", err)
	}
	_ = master.Close()
	if err := ReaderGone(terminal); !errors.Is(err, ErrReaderGone) {
		t.Errorf("closed terminal: got %v, want errReaderGone", err)
	}
}
