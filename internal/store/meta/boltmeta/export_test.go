package boltmeta

import (
	"errors"
	"syscall"
	"time"

	bolt "go.etcd.io/bbolt"
)

// FailCommits makes WAL appends fail after their write, and replaces the commit of checkpoints, until restore is
// called. The store must be idle at both times, and must not sweep.
func FailCommits(s *Store, commit func(*bolt.Tx) error) (restore func()) {
	s.commit = commit
	s.append = func(w *wal, changes []change) error { return errors.Join(w.append(changes), syscall.EIO) }
	return func() { s.commit, s.append, s.pausedUntil = (*bolt.Tx).Commit, (*wal).append, time.Time{} }
}
