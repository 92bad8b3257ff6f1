//go:build !windows

package osfile

import (
	"errors"
	"os"
	"syscall"
)

const (
	// CanReplaceOpen says whether a file can be replaced while it is open.
	CanReplaceOpen = true
	// CanMapPastEnd says whether a file can be shorter than its memory mapping.
	CanMapPastEnd = true
	// TempDirVariable is the environment variable that names the temporary folder.
	TempDirVariable = "TMPDIR"

	hasModes       = true
	errLinkRefused = syscall.EPERM // from FAT on Linux
)

var (
	fullErrors       = []error{syscall.ENOSPC, syscall.EDQUOT, syscall.EFBIG}
	brokenPipeErrors = []error{syscall.EPIPE}
	inUseErrors      = []error{}
)

func syncPath(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	err = f.Sync()
	// Some network shares and virtual machine mounts cannot sync a folder.
	if errors.Is(err, syscall.EINVAL) || errors.Is(err, errors.ErrUnsupported) {
		if info, statErr := f.Stat(); statErr == nil && info.IsDir() {
			err = nil
		}
	}
	return errors.Join(err, f.Close())
}

func createScratch(prefix string) (*os.File, error) {
	f, err := os.CreateTemp("", prefix)
	if err != nil {
		return nil, err
	}
	if err := os.Remove(f.Name()); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}
