//go:build !linux

package fileblob

import "os"

// dataSync calls f.Sync. On macOS that uses F_FULLFSYNC, because plain fsync does not flush the drive's cache.
func dataSync(f *os.File) error { return f.Sync() }

func writeVec(f *os.File, bufs [][]byte, off int64) error { return writeEach(f, bufs, off) }
