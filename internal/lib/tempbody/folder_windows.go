package tempbody

import (
	"errors"
	"syscall"
	"unsafe"
)

// variable names the temporary folder.
const variable = "TMP"

const (
	errHandleDiskFull syscall.Errno = 39
	errDiskFull       syscall.Errno = 112
	errFileTooLarge   syscall.Errno = 223
)

func isTooLarge(err error) bool { return errors.Is(err, errFileTooLarge) }

func isFull(err error) bool { return errors.Is(err, errDiskFull) || errors.Is(err, errHandleDiskFull) }

// measure returns the size of the volume that holds dir, and the bytes that this user may still use.
func measure(dir string) (capacity, free int64, _ error) {
	name, err := syscall.UTF16PtrFromString(dir)
	if err != nil {
		return 0, 0, err
	}
	getSpace := syscall.NewLazyDLL("kernel32.dll").NewProc("GetDiskFreeSpaceExW")
	// #nosec G103 -- the arguments of a system call
	ok, _, err := getSpace.Call(uintptr(unsafe.Pointer(name)), uintptr(unsafe.Pointer(&free)), uintptr(unsafe.Pointer(&capacity)), 0)
	if ok == 0 {
		return 0, 0, err
	}
	return capacity, free, nil
}
