package diskspace

import (
	"io/fs"

	"golang.org/x/sys/windows"
)

// Measure returns the size of the volume that holds dir, and the bytes that this user may still use.
func Measure(dir string) (total, free int64, err error) {
	name, err := windows.UTF16PtrFromString(dir)
	if err != nil {
		return 0, 0, err
	}
	var available, size uint64
	err = windows.GetDiskFreeSpaceEx(name, &available, &size, nil)
	return int64(size), int64(available), err
}

func allocatedBytes(info fs.FileInfo) int64 { return info.Size() }
