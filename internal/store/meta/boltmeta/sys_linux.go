package boltmeta

import (
	"errors"
	"os"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/spillway-mq/spillway/internal/store/diskspace"
)

// disableReadahead makes reads of f cache single pages. Readahead would cache the file in units of up to megabytes, and a
// later commit would dirty a whole unit for each page that it writes.
func disableReadahead(f *os.File) {
	_ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_RANDOM) // only a hint
}

// unchangedAt reports whether path still refers to file, with the same size. It does not ask for timestamps: since Linux
// 6.13, reading them makes the next write update the inode, and the sync after that write may have to store it.
func unchangedAt(path string, file os.FileInfo) bool {
	const fields = unix.STATX_INO | unix.STATX_SIZE
	var at unix.Statx_t
	err := unix.Statx(unix.AT_FDCWD, path, 0, fields, &at)
	want, ok := file.Sys().(*syscall.Stat_t)
	if err != nil || !ok || at.Mask&fields != fields {
		return unchangedByStat(path, file) // old kernels and some sandboxes have no statx
	}
	return unix.Mkdev(at.Dev_major, at.Dev_minor) == want.Dev && at.Ino == want.Ino && int64(at.Size) == file.Size()
}

// reserve preallocates n bytes of a file, unless that is more than a quarter of the free space.
func reserve(path string, from, n int64) error {
	_, free, err := diskspace.Measure(path)
	if err != nil {
		return err
	}
	if free < 4*n {
		return syscall.ENOSPC
	}
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	return errors.Join(syscall.Fallocate(int(f.Fd()), 0, from, n), f.Close())
}

// allocate gives n unused bytes of a file their disk blocks.
func allocate(f *os.File, from, n int64) error {
	err := syscall.Fallocate(int(f.Fd()), 0, from, n)
	if errors.Is(err, errors.ErrUnsupported) || errors.Is(err, syscall.EINTR) {
		return writeZeros(f, from, n)
	}
	return err
}
