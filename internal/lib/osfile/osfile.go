// Package osfile hides how operating systems differ in syncing, replacing and linking files, and in reporting why a write failed.
//
// Use it instead of package os for these operations: a call that works on Linux, such as syncing a folder, may fail on Windows.
// Windows also refuses to remove an open file, so close a file first.
package osfile

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// renameRetryTime is how long Rename waits for another program to close a file.
const renameRetryTime = 2 * time.Second

// ErrNoHardLinks means that a file system cannot create hard links.
var ErrNoHardLinks = errors.New("the volume does not support hard links, which a data folder needs: " +
	"use a local disk or a block volume with a file system such as ext4, XFS, APFS or NTFS")

// Sync makes the content of a file, or the names in a folder, durable. A new file also needs a Sync of its folder.
func Sync(path string) error { return syncPath(path) }

// SyncData makes the content and size of a file durable, but maybe not its timestamps. f must be open for writing.
func SyncData(f *os.File) error { return syncData(f) }

// Replace fills temp, and then atomically and durably makes it the file at path, which must be in the same folder.
// It always closes temp, and removes it after an error.
func Replace(path string, temp *os.File, write func(io.Writer) error) error {
	err := write(temp)
	if err == nil {
		err = temp.Sync()
	}
	if err = errors.Join(err, temp.Close()); err == nil {
		err = Rename(temp.Name(), path)
	}
	if err != nil {
		return errors.Join(err, os.Remove(temp.Name()))
	}
	if err := Sync(filepath.Dir(path)); !errors.Is(err, fs.ErrPermission) { // a user may write to a folder without reading it
		return err
	}
	return nil
}

// WriteFile is an atomic and durable os.WriteFile, for a file with a single writer. A crash may leave path.new, which the next
// call reuses.
func WriteFile(path string, data []byte, perm fs.FileMode) error {
	temp, err := os.OpenFile(path+".new", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, perm)
	if err != nil {
		return err
	}
	return Replace(path, temp, func(w io.Writer) error {
		_, err := w.Write(data)
		return err
	})
}

// CreateScratch returns a temporary file that the system deletes when it is closed, even if the process is killed.
func CreateScratch(prefix string) (*os.File, error) { return createScratch(prefix) }

// Rename is os.Rename with retries on Windows, which refuses while a virus scanner or an indexer has either file open.
func Rename(from, to string) error {
	for deadline := time.Now().Add(renameRetryTime); ; time.Sleep(20 * time.Millisecond) {
		if err := os.Rename(from, to); !isAny(err, inUseErrors) || time.Now().After(deadline) {
			return err
		}
	}
}

// Link is os.Link for a file that the caller has created. It returns ErrNoHardLinks if the file system has none.
func Link(existing, path string) error { return explainLinkError(os.Link(existing, path)) }

func explainLinkError(err error) error {
	if errors.Is(err, errors.ErrUnsupported) || errors.Is(err, errLinkRefused) {
		return fmt.Errorf("%w (%s)", ErrNoHardLinks, err.Error()) // not wrapped, because EPERM would match fs.ErrPermission
	}
	return err
}

// IsFull reports whether a write failed for lack of disk space or quota. It also checks the message, because bbolt formats
// some causes into its errors without wrapping them.
func IsFull(err error) bool {
	return err != nil && slices.ContainsFunc(fullErrors, func(cause error) bool {
		return errors.Is(err, cause) || strings.Contains(err.Error(), ": "+cause.Error())
	})
}

// IsBrokenPipe reports whether a write failed because the reader of its pipe has exited.
func IsBrokenPipe(err error) bool { return isAny(err, brokenPipeErrors) }

func isAny(err error, causes []error) bool {
	return slices.ContainsFunc(causes, func(cause error) bool { return errors.Is(err, cause) })
}

// WarnIfExposed logs a warning if every user can read a file with secrets. It is not an error, because copying or mounting
// a folder often changes its modes. logger may be nil.
func WarnIfExposed(logger *slog.Logger, path string) {
	if logger != nil && isWorldReadable(path) {
		logger.Warn("every user of this machine can read a file with secrets; restrict it with chmod o-r", "file", path)
	}
}

// isWorldReadable reports whether the modes of a file and of the folders above it let every user read it. It returns false
// if that is unknown.
func isWorldReadable(path string) bool {
	const othersRead, othersEnter fs.FileMode = 0o004, 0o001
	path, err := filepath.Abs(path)
	if err == nil {
		path, err = filepath.EvalSymlinks(path)
	}
	if err != nil || !hasModes {
		return false
	}
	for need := othersRead; path != filepath.Dir(path); path, need = filepath.Dir(path), othersEnter {
		if info, err := os.Stat(path); err != nil || info.Mode()&need == 0 {
			return false
		}
	}
	return true
}
