//go:build !linux

package bench

import "os"

// syncData flushes the file to disk.
func syncData(f *os.File) error { return f.Sync() }
