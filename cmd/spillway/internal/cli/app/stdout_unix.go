//go:build unix

package app

import (
	"io"
	"os"

	"golang.org/x/sys/unix"
)

// ReaderGone returns ErrReaderGone if w is a pipe without a reader, or a closed terminal.
func ReaderGone(w io.Writer) error {
	f, ok := w.(*os.File)
	if !ok {
		return nil
	}
	out := []unix.PollFd{{Fd: int32(f.Fd()), Events: unix.POLLOUT}} // macOS reports no hangup unless an event is requested
	if n, err := unix.Poll(out, 0); err == nil && n > 0 && out[0].Revents&(unix.POLLERR|unix.POLLHUP) != 0 {
		return ErrReaderGone
	}
	return nil
}
