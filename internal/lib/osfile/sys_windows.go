package osfile

import (
	"crypto/rand"
	"errors"
	"os"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/windows"
)

const (
	// CanReplaceOpen says whether a file can be replaced while it is open.
	CanReplaceOpen = false
	// CanMapPastEnd says whether a file can be shorter than its memory mapping.
	CanMapPastEnd = false
	// TempDirVariable is the environment variable that names the temporary folder.
	TempDirVariable = "TMP"

	hasModes       = false // access control lists decide
	errLinkRefused = windows.ERROR_INVALID_FUNCTION
)

var (
	fullErrors = []error{
		windows.ERROR_DISK_FULL, windows.ERROR_HANDLE_DISK_FULL, windows.ERROR_DISK_QUOTA_EXCEEDED, windows.ERROR_FILE_TOO_LARGE, syscall.ENOSPC,
	}
	brokenPipeErrors = []error{windows.ERROR_NO_DATA, windows.ERROR_BROKEN_PIPE, syscall.EPIPE}
	inUseErrors      = []error{windows.ERROR_SHARING_VIOLATION, windows.ERROR_ACCESS_DENIED}
)

// syncPath skips a folder, whose names NTFS keeps in its journal. Flushing a file needs write access.
func syncPath(path string) error {
	if info, err := os.Stat(path); err != nil || info.IsDir() {
		return err
	}
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

func createScratch(prefix string) (*os.File, error) {
	path := filepath.Join(os.TempDir(), prefix+rand.Text())
	return os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_EXCL|windows.FILE_FLAG_DELETE_ON_CLOSE, 0o600)
}
