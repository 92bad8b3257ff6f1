//go:build unix

package fileblob

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// lockFile acquires the lock or returns errLocked immediately. The kernel releases the lock when the file is closed, so
// a killed process leaves no stale lock.
func lockFile(f *os.File) error {
	err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) {
		return errLocked
	}
	return err
}
