//go:build darwin || freebsd

package tempbody

import "syscall"

// measure returns the size of the file system that holds dir, and the bytes that an unprivileged process may still use.
func measure(dir string) (capacity, free int64, _ error) {
	var s syscall.Statfs_t
	err := syscall.Statfs(dir, &s)
	return int64(s.Blocks) * int64(s.Bsize), max(0, int64(s.Bavail)) * int64(s.Bsize), err
}
