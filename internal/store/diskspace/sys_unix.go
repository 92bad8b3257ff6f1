//go:build linux || darwin || freebsd

package diskspace

import (
	"io/fs"
	"syscall"
)

// Measure returns the size of the volume that holds dir, and the bytes that an unprivileged process may still use.
func Measure(dir string) (total, free int64, err error) {
	var s syscall.Statfs_t
	if err := syscall.Statfs(dir, &s); err != nil {
		return 0, 0, err
	}
	return int64(s.Blocks) * blockBytes(&s), max(0, int64(s.Bavail)) * blockBytes(&s), nil
}

func allocatedBytes(info fs.FileInfo) int64 {
	if s, ok := info.Sys().(*syscall.Stat_t); ok {
		return s.Blocks * 512
	}
	return info.Size()
}
