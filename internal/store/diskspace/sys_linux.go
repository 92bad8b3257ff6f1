package diskspace

import "syscall"

// blockBytes is not Bsize, which on Linux is the preferred size of a transfer.
func blockBytes(s *syscall.Statfs_t) int64 {
	return int64(s.Frsize) //nolint:unconvert // the type depends on the architecture
}
