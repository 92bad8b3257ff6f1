package app

import (
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// canCountUnread says whether a writer can learn how much data is in its pipe.
const canCountUnread = true

// slowReaderTimeout is how long data may stay unread in a pipe before the reader is considered slow rather than about
// to exit.
const slowReaderTimeout = time.Second

// awaitReader waits up to slowReaderTimeout for the reader to drain the pipe. It returns ErrReaderGone if the reader
// exited with data unread.
func awaitReader(f *os.File) error {
	end := time.Now().Add(slowReaderTimeout)
	for pause := 20 * time.Microsecond; time.Now().Before(end); pause = min(2*pause, 5*time.Millisecond) {
		gone := ReaderGone(f) // check this first: a reader may drain the pipe and then exit
		if n, err := unix.IoctlGetInt(int(f.Fd()), unix.TIOCINQ); err != nil || n == 0 {
			return err
		} else if gone != nil {
			return gone
		}
		time.Sleep(pause)
	}
	return nil
}
