package tempbody

import "syscall"

// measure returns the size of the file system that holds dir, and the bytes that an unprivileged process may still use.
func measure(dir string) (capacity, free int64, _ error) {
	var s syscall.Statfs_t
	err := syscall.Statfs(dir, &s)
	block := int64(s.Frsize) //nolint:unconvert // the type depends on the architecture
	return int64(s.Blocks) * block, int64(s.Bavail) * block, err
}
