//go:build !linux

package osfile

import "os"

// syncData uses F_FULLFSYNC on macOS, where a plain fsync does not flush the drive's cache.
func syncData(f *os.File) error { return f.Sync() }
