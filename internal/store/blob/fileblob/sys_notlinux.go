//go:build !linux

package fileblob

import "os"

func writeVec(f *os.File, bufs [][]byte, off int64) error { return writeEach(f, bufs, off) }
