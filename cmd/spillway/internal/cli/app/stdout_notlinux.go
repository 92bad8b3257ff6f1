//go:build !linux

package app

import (
	"os"
	"time"
)

const canCountUnread = false

// awaitReader gives the pipe's reader a moment to exit. On this platform the amount of unread data is not known.
func awaitReader(f *os.File) error {
	time.Sleep(20 * time.Millisecond)
	return ReaderGone(f)
}
