//go:build unix && !aix && !solaris

package tempbody

import (
	"os"
	"syscall"
)

// hold locks a new file until it is closed. If the file system has no locks, isAbandoned cannot get one either.
func hold(f *os.File) { _ = tryLock(f) }

// isAbandoned reports whether a lock file is this user's, and nobody holds it.
func isAbandoned(path string, info os.FileInfo) bool {
	if stat, ok := info.Sys().(*syscall.Stat_t); !ok || int(stat.Uid) != os.Geteuid() {
		return false
	}
	f, err := os.OpenFile(path, os.O_RDWR|syscall.O_NOFOLLOW, 0) // #nosec G304 -- the path is from a listing of the temporary folder
	if err != nil {
		return false
	}
	defer f.Close() //nolint:errcheck // nothing was written
	return tryLock(f) == nil
}

func tryLock(f *os.File) error { return syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB) }
