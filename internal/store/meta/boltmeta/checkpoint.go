package boltmeta

import (
	"crypto/rand"
	"encoding/binary"
	"errors"
	"os"
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxRewritten bounds what a checkpoint writes besides the changes, and so how long it holds up commits.
	maxRewritten = 16 << 20
	// reserveBytes is room in the file for a checkpoint: that, and the changes in pages that are half full.
	reserveBytes = maxRewritten + 2*walBytes
	// The mark says that the WAL continues the file. It is the salt, and the id of the transaction that wrote it.
	bucketWAL, keyMark = "wal", "mark"
)

// persist makes the changes of a batch durable and publishes them: by the WAL if that is in use and has room.
func (s *Store) persist(b *batch, changes []change) error {
	s.lately++
	if s.wal != nil && !s.wal.intact() {
		s.closeWAL()
	}
	if s.wal == nil || !s.fits(b, changes) {
		return s.checkpoint(b, changes, s.wal != nil || s.lately >= s.opts.WALAfter && !s.marked)
	}
	if s.append(s.wal, changes) == nil {
		s.stats.fsyncs.Add(1)
		s.durable.add(changes, func() { s.cache.publish(&b.overlay) })
		return nil
	}
	// Whether the entry is on disk or not, it no longer counts after a checkpoint.
	if err := s.checkpoint(b, changes, false); err != nil {
		return s.unknown(err)
	}
	return nil
}

// fits reports whether the WAL has room for the changes, and the file for their checkpoint.
func (s *Store) fits(b *batch, changes []change) bool {
	if !s.wal.hasRoom(changes) {
		return false
	}
	damaged, _ := guarded("commit", func() error {
		for _, c := range changes {
			s.wal.rewritten += b.buckets.rewrittenWith(c.key)
		}
		return nil
	})
	return !damaged && s.wal.rewritten <= maxRewritten
}

// checkpoint commits the recent changes and those of the batch to the file. With useWAL the WAL then begins anew, if the disk
// has room for the next checkpoint; otherwise it is removed.
func (s *Store) checkpoint(b *batch, changes []change, useWAL bool) error {
	tx, txid, began := b.tx, b.tx.ID(), time.Now()
	b.tx = nil
	if !useWAL || s.snapshots.Load() > 0 || reserve(s.path, tx.Size(), 2*reserveBytes) != nil { // for this one, too
		s.closeWAL()
	} else if s.wal == nil {
		s.wal, _ = createWAL(s.path + WALSuffix) // commits work without one
	}
	if useWAL && s.wal == nil {
		s.lately = 0 // not again at once
	}
	panicked, err := guarded("commit", func() error {
		if err := errors.Join(b.buckets.write(changes), s.mark(tx)); err != nil {
			return err
		}
		return s.commit(tx)
	})
	if err != nil {
		s.stats.failed.Add(1)
		return s.failed(tx, &failure{txid: txid, panicked: panicked, took: time.Since(began), grew: b.grew}, err)
	}
	s.durable.raise(txid, func() { s.cache.publish(&b.overlay) })
	if s.marked && s.wal == nil {
		s.marked = false
		_ = os.Remove(s.path + WALSuffix) // without a mark nobody reads it
	}
	stats := tx.Stats()
	s.stats.fsyncs.Add(2)
	s.stats.pageBytes.Add(uint64(stats.GetPageAlloc()))
	return nil
}

// mark writes the mark with a new salt, or removes it.
func (s *Store) mark(tx *bolt.Tx) error {
	if s.wal == nil {
		if tx.Bucket([]byte(bucketWAL)) == nil {
			return nil
		}
		return tx.DeleteBucket([]byte(bucketWAL))
	}
	s.marked, s.wal.end, s.wal.rewritten = true, 0, 0
	_, _ = rand.Read(s.wal.salt[:]) // it never fails
	bucket, err := tx.CreateBucketIfNotExists([]byte(bucketWAL))
	if err != nil {
		return err
	}
	return bucket.Put([]byte(keyMark), binary.BigEndian.AppendUint64(s.wal.salt[:], uint64(tx.ID())))
}

// closeWAL makes the next commit a checkpoint.
func (s *Store) closeWAL() {
	if s.wal != nil {
		_ = s.wal.f.Close() // what counts is synced
		s.wal, s.lately = nil, 0
	}
}

// endWAL leaves everything in the file. If it fails, the WAL stays as it is.
func (s *Store) endWAL(b *batch) error {
	if !s.marked {
		return nil
	}
	b.clear()
	if _, err := b.begin(); err != nil {
		return err
	}
	return s.checkpoint(b, nil, false)
}

// replay takes over what the WAL has, if the file has a mark.
func (s *Store) replay() error {
	var mark []byte
	_, err := guarded("open store", func() error {
		return s.db.View(func(tx *bolt.Tx) error {
			if b := tx.Bucket([]byte(bucketWAL)); b != nil {
				s.marked, mark = true, append(mark, b.Get([]byte(keyMark))...)
			}
			return nil
		})
	})
	if err != nil || !s.marked {
		return translate("open store", s.path, err)
	}
	corrupt := &queue.Error{Op: "open store", Subject: s.path, Kind: queue.KindCorrupt, Message: "the file is damaged"}
	if len(mark) != saltBytes+8 {
		return corrupt
	}
	changes, err := readWAL(s.path+WALSuffix, salt(mark))
	if len(changes) > 0 && binary.BigEndian.Uint64(mark[saltBytes:]) != uint64(s.durable.txid) {
		corrupt.Message = "after a crash an earlier version has used the file, without the changes in " + s.path + WALSuffix
		return corrupt
	}
	s.durable.add(changes, s.cache.reset)
	return err
}
