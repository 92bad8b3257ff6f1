package boltmeta

import (
	"bytes"
	"errors"
	"syscall"
	"testing"
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/spillway-mq/spillway/internal/store/meta"
)

// DefaultPageSize is the page size of a new file.
const DefaultPageSize = defaultPageSize

// FailCommits makes WAL appends fail after their write, and replaces the commit of checkpoints, until restore is
// called. The store must be idle at both times, and must not sweep.
func FailCommits(s *Store, commit func(*bolt.Tx) error) (restore func()) {
	s.commit = commit
	s.append = func(w *wal, changes []change) error { return errors.Join(w.append(changes), syscall.EIO) }
	return func() { s.commit, s.append, s.pausedUntil = (*bolt.Tx).Commit, (*wal).append, time.Time{} }
}

// Damage flips a bit of a stored record. The store must be idle.
func Damage(t *testing.T, s *Store, key meta.Key) {
	t.Helper()
	s.snapshots.Add(1) // keeps the committer from starting a WAL, and with it a transaction that stays open
	defer s.snapshots.Add(-1)
	checkpointNow(t, s)
	k := storageKey(key)
	check(t, s.db.Update(func(tx *bolt.Tx) error {
		bucket := tx.Bucket([]byte(bucketNames[k[0]]))
		frame := bytes.Clone(bucket.Get([]byte(k[1:])))
		frame[len(frame)-1] ^= 1
		return bucket.Put([]byte(k[1:]), frame)
	}))
	txid, err := s.txidInFile()
	check(t, err)
	s.durable.raise(txid, s.cache.reset)
}
