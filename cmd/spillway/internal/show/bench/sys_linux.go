package bench

import (
	"os"
	"syscall"
)

// syncData flushes the file's data to disk, without its timestamps.
func syncData(f *os.File) error { return syscall.Fdatasync(int(f.Fd())) }
