//go:build unix

package backupcmd

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/spillway-mq/spillway/internal/lib/osfile"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// withFolderLock calls restore while no other restore command runs on dir, which tells a killed restore from a running one.
// locked is false if the file system has no locks.
func withFolderLock(dir string, restore func(locked bool) error) error {
	return withFolder(filepath.Clean(dir), func() error {
		f, err := os.Open(dir)
		if err != nil {
			return err
		}
		defer f.Close() //nolint:errcheck // it was only locked
		err = unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
		if errors.Is(err, unix.EWOULDBLOCK) {
			return &queue.Error{Op: "restore", Subject: dir, Kind: queue.KindExists, Message: "a restore into it has not finished: wait for it"}
		}
		return restore(err == nil)
	})
}

// withFolder durably creates dir and its missing parents, calls use, and removes those of them that are still empty.
func withFolder(dir string, use func() error) error {
	parent := filepath.Dir(dir)
	if _, err := os.Lstat(dir); !errors.Is(err, fs.ErrNotExist) || dir == parent {
		return use()
	}
	return withFolder(parent, func() error {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return err
		}
		defer os.Remove(dir) //nolint:errcheck // fails unless it is empty
		if err := osfile.Sync(parent); err != nil {
			return err
		}
		return use()
	})
}
