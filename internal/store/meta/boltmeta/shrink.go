package boltmeta

import (
	"errors"
	"os"
	"path/filepath"

	bolt "go.etcd.io/bbolt"
)

const (
	// shrinkSuffix names the copy under way, beside the file.
	shrinkSuffix = ".new"
	// shrinkTx is how many bytes one transaction copies: it has them in memory.
	shrinkTx = 16 << 20
)

// shrink gives room back after much was deleted: bbolt uses free pages again, but its file never gets smaller. If more than
// half of a large file is free it is copied without them, and the copy takes its place. It gives the open file to go on with:
// db, if there is nothing to do or the copy fails, for example for want of room. After an error none is open.
//
// The file is replaced by a rename once the copy is on disk, so a crash leaves one or the other, whole. db stays open, and so
// locked, until the copy has its place; a process that waited for that lock finds that it has opened a removed file (openAt).
func (s *Store) shrink(db *bolt.DB) (*bolt.DB, error) {
	next := s.path + shrinkSuffix
	_ = os.Remove(next) // which a process that was killed may have left
	if !s.mostlyFree(db) {
		return db, nil
	}
	err := copyFile(db, next)
	if err == nil {
		err = os.Rename(next, s.path)
	}
	if err != nil {
		_ = os.Remove(next)
		return db, nil //nolint:nilerr // the file is as good as it was
	}
	// Closing takes as long as the system needs to free the old file.
	if err := errors.Join(syncPath(filepath.Dir(s.path)), db.Close()); err != nil {
		return nil, translate("open store", s.path, err)
	}
	return openFile(s.path, s.opts.LockTimeout)
}

func (s *Store) mostlyFree(db *bolt.DB) bool {
	info, err := os.Stat(s.path)
	if err != nil || s.opts.ShrinkAbove < 0 || info.Size() <= s.opts.ShrinkAbove {
		return false
	}
	var used int64
	_, err = guarded("measure file", func() error {
		return db.View(func(tx *bolt.Tx) error {
			used = tx.Size() - int64(db.Stats().FreePageN)*int64(db.Info().PageSize)
			return nil
		})
	})
	return err == nil && used < info.Size()/2
}

// copyFile copies all records to a new file, durably.
func copyFile(db *bolt.DB, path string) error {
	_, err := guarded("copy file", func() error {
		to, err := bolt.Open(path, 0o600, &bolt.Options{NoSync: true, NoFreelistSync: true, FreelistType: bolt.FreelistMapType})
		if err != nil {
			return err
		}
		err = bolt.Compact(to, db, shrinkTx)
		if err == nil {
			to.NoFreelistSync = false // saves the next open a walk
			err = errors.Join(to.Update(func(*bolt.Tx) error { return nil }), to.Sync())
		}
		return errors.Join(err, to.Close())
	})
	return err
}
