//go:build !(linux || darwin || freebsd || windows)

package diskspace

import (
	"errors"
	"io/fs"
)

// Measure is not supported on this system.
func Measure(string) (total, free int64, err error) { return 0, 0, errors.ErrUnsupported }

func allocatedBytes(info fs.FileInfo) int64 { return info.Size() }
