// Package tempbody names the temporary copies of message bodies, removes those that killed workers have left, and explains why one
// could not be written.
//
// Beside each body is a lock file, which its owner holds from before the body exists until it is removed. The system frees the lock
// when the owner dies, so a free lock proves that, also between containers, where process IDs prove nothing. The Python SDK uses the
// same files.
//
// The Go SDK imports this package, so it must use only the standard library.
package tempbody

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"
)

const (
	prefix, lockSuffix = "spillway-body-", ".lock"
	// sweepInterval limits how often the temporary folder is listed.
	sweepInterval = time.Minute
	// lockingTime is more than an owner needs to lock the file that it has created.
	lockingTime = time.Hour
)

// Namer reserves paths. The zero value is ready for concurrent use.
type Namer struct {
	sweptAt atomic.Pointer[time.Time]
}

// Reservation is a path that belongs to this process.
type Reservation struct {
	// Path is absolute, and does not exist at first. The caller must create its file or folder exclusively.
	Path string
	lock *os.File
}

// Reserve returns a new path in os.TempDir. It first removes the bodies of dead owners, unless it has done so recently.
func (n *Namer) Reserve() (*Reservation, error) {
	dir, err := filepath.Abs(os.TempDir())
	if err != nil {
		return nil, err
	}
	last, now := n.sweptAt.Load(), time.Now()
	if (last == nil || now.Sub(*last) >= sweepInterval) && n.sweptAt.CompareAndSwap(last, &now) {
		sweep(dir)
	}
	lock, err := os.CreateTemp(dir, prefix+"*"+lockSuffix)
	if err != nil {
		return nil, err
	}
	hold(lock)
	r := &Reservation{Path: strings.TrimSuffix(lock.Name(), lockSuffix), lock: lock}
	inUse.Store(r, nil)
	return r, nil
}

// Remove removes whatever is at the path, and ends the reservation. It may be called again.
func (r *Reservation) Remove() error {
	defer inUse.Delete(r)
	if err := os.RemoveAll(r.Path); err != nil {
		return err
	}
	_ = r.lock.Close() // nothing was written
	if err := os.Remove(r.lock.Name()); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}

// sweep ignores errors: what it cannot examine may be in use, and what it cannot remove is no reason to fail a job.
func sweep(dir string) {
	entries, _ := os.ReadDir(dir)
	for _, entry := range entries {
		name, isLock := strings.CutSuffix(entry.Name(), lockSuffix)
		if !isLock || !strings.HasPrefix(name, prefix) {
			continue
		}
		info, err := entry.Info()
		if err != nil || !info.Mode().IsRegular() {
			continue
		}
		body := filepath.Join(dir, name)
		if _, err := os.Lstat(body); err != nil && time.Since(info.ModTime()) < lockingTime {
			continue
		}
		if isAbandoned(body+lockSuffix, info) && os.RemoveAll(body) == nil {
			_ = os.Remove(body + lockSuffix)
		}
	}
}
