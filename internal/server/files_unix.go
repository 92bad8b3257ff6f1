//go:build unix

package server

import "golang.org/x/sys/unix"

// maxOpenFiles returns the process's limit on open files, or 0 if it is unknown.
func maxOpenFiles() int {
	const plenty = 1 << 20
	var limit unix.Rlimit
	if unix.Getrlimit(unix.RLIMIT_NOFILE, &limit) != nil {
		return 0
	}
	// The field's type, and the value that means unlimited, differ between systems.
	if cur := uint64(limit.Cur); cur < plenty { //nolint:unconvert // signed on some systems
		return int(cur)
	}
	return plenty
}
