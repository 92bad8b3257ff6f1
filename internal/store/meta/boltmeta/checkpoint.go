package boltmeta

import (
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxRewritten limits what a checkpoint writes besides the changes, and therefore how long it delays commits.
	maxRewritten = 16 << 20
	// reserveBytes is the file space that a checkpoint needs: maxRewritten, plus the changes in half-full pages.
	reserveBytes = maxRewritten + 2*walBytes
	// The mark is an entry in the bbolt file that indicates that the WAL may hold later changes. It consists of the
	// WAL's salt and the ID of the transaction that wrote the mark.
	bucketWAL, keyMark = "wal", "mark"
)

// persist makes a batch's changes durable and publishes them. It uses the WAL if that is open and has space.
func (s *Store) persist(b *batch, changes []change) error {
	s.disk.setWritingSince(time.Now())
	defer s.disk.setWritingSince(time.Time{})
	s.recentCommits++
	if s.wal != nil && !s.wal.intact() {
		s.closeWAL() // its changes are still in memory, so the checkpoint below saves them
	}
	if s.wal == nil {
		// While the file has a mark, the closed WAL may hold the only copy of acknowledged writes, and starting a new one
		// would truncate it. A checkpoint must remove the mark first.
		startWAL := s.recentCommits >= s.opts.WALAfter && !s.marked
		return s.checkpoint(b, changes, startWAL)
	}
	admitted := s.admitToWAL(b, changes)
	if !admitted {
		return s.checkpoint(b, changes, true)
	}
	if err := s.append(s.wal, changes); err == nil {
		s.stats.fsyncs.Add(1)
		s.durable.add(changes, func() { s.cache.publish(&b.overlay) })
		return nil
	}
	// The entry may or may not be on disk. A checkpoint makes it obsolete either way.
	if err := s.checkpoint(b, changes, false); err != nil {
		return s.unknownOutcome(err) // a restart would replay the entry if it is there
	}
	return nil
}

// admitToWAL adds the changes to the estimated size of the next checkpoint. It reports whether the WAL has space for them,
// and the file for that checkpoint.
func (s *Store) admitToWAL(b *batch, changes []change) bool {
	if !s.wal.hasSpace(changes) {
		return false
	}
	damaged, _ := guarded("commit", func() error {
		for _, c := range changes {
			s.wal.rewritten += b.buckets.estimateRewriteBytes(c.key)
		}
		return nil
	})
	return !damaged && s.wal.rewritten <= maxRewritten
}

// checkpoint commits the recent changes and the batch's changes to the file. With useWAL, the WAL then starts over,
// provided that the disk has space for the next checkpoint. Otherwise the WAL is removed.
func (s *Store) checkpoint(b *batch, changes []change, useWAL bool) error {
	if s.flush != nil {
		if err := s.finishFlush(b); err != nil {
			return err
		}
		if _, err := b.begin(); err != nil {
			s.closeWAL()
			return err
		}
	}
	s.durable.beginCheckpoint()
	began := time.Now()
	tx, txid := b.tx, b.tx.ID() // a transaction forgets its ID when it ends
	b.tx = nil
	if !useWAL || s.snapshots.Load() > 0 || !s.reserveForWAL(tx.Size()) {
		s.closeWAL()
	} else if s.wal == nil {
		s.wal, _ = createWAL(s.path + WALSuffix) // commits also work without a WAL
	}
	if useWAL && s.wal == nil {
		s.recentCommits = 0 // do not retry immediately
	}
	panicked, err := guarded("commit", func() error {
		// A batch that does not grow the file continues without headroom: acks and deletions are what the headroom is
		// for.
		if err := s.keepHeadroom(tx.Size(), changes); err != nil && b.grew {
			return err
		}
		if err := errors.Join(b.buckets.write(changes), s.mark(tx)); err != nil {
			return err
		}
		return s.commit(tx)
	})
	if err := s.recordCommit(tx, &failure{txid: txid, mustReopen: panicked, took: time.Since(began), grew: b.grew}, err); err != nil {
		return err
	}
	s.durable.raise(txid, func() { s.cache.publish(&b.overlay) })
	if s.marked && s.wal == nil {
		s.marked = false
		_ = os.Remove(s.path + WALSuffix) // it is never read without a mark
		s.reclaimer.release(shortSlack)   // the end of the file was reserved for the WAL's checkpoints
	}
	return nil
}

// recordCommit counts a commit to the file that ended with err, and recovers from it if it failed.
func (s *Store) recordCommit(tx *bolt.Tx, f *failure, err error) error {
	err = translate("commit", s.path, err)
	s.disk.record(err)
	if err != nil {
		s.stats.failed.Add(1)
		if queue.Is(err, queue.KindFull) {
			s.stats.full.Add(1)
		}
		return s.handleFailure(tx, f, err)
	}
	stats := tx.Stats()
	s.stats.fsyncs.Add(2)
	s.stats.pageBytes.Add(uint64(stats.GetPageAlloc()))
	return nil
}

// mark writes the mark with a new salt, or removes it if the WAL is closed.
//
// The new salt empties the WAL without a write to it. It commits together with the changes, so after a crash the file
// has either the old salt, whose entries are replayed, or all of their changes.
func (s *Store) mark(tx *bolt.Tx) error {
	if s.wal == nil {
		if tx.Bucket([]byte(bucketWAL)) == nil {
			return nil
		}
		return tx.DeleteBucket([]byte(bucketWAL))
	}
	s.marked = true
	s.wal.end, s.wal.entries, s.wal.rewritten = 0, 0, 0
	_, _ = rand.Read(s.wal.salt[:]) // it never fails
	return putMark(tx, s.wal.salt)
}

func putMark(tx *bolt.Tx, s salt) error {
	bucket, err := tx.CreateBucketIfNotExists([]byte(bucketWAL))
	if err != nil {
		return err
	}
	return bucket.Put([]byte(keyMark), binary.BigEndian.AppendUint64(s[:], uint64(tx.ID())))
}

// closeWAL makes the next commit a checkpoint.
func (s *Store) closeWAL() {
	if s.wal != nil {
		_ = s.wal.f.Close() // all acknowledged entries are synced
		s.wal, s.recentCommits = nil, 0
	}
}

// endWAL moves all changes into the file and removes the WAL. If it fails, the WAL is left unchanged.
func (s *Store) endWAL(b *batch) error {
	if !s.marked {
		return nil
	}
	return s.checkpointNow(b)
}

// checkpointNow makes a checkpoint without a batch of requests, and closes the WAL.
func (s *Store) checkpointNow(b *batch) error {
	s.disk.setWritingSince(time.Now())
	defer s.disk.setWritingSince(time.Time{})
	b.clear()
	if _, err := b.begin(); err != nil {
		return err
	}
	return s.checkpoint(b, nil, false)
}

// replay loads the changes in the WAL, if the file has a mark.
// It only loads them into memory, so it also works on a full disk and for a read-only store. The next checkpoint writes
// them to the file.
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
	changes, tornAt, err := readWAL(s.path+WALSuffix, salt(mark))
	if err != nil {
		return err
	}
	if tornAt >= 0 {
		reason := fmt.Sprintf("the end of the write-ahead log is unreadable from byte %d on", tornAt)
		s.recovery.Discarded = append(s.recovery.Discarded, Discarded{s.path + WALSuffix, reason})
	}
	// Every commit rewrites or removes the mark. Another ID therefore means that a program without a WAL has written to
	// the file, and the entries would overwrite its newer records.
	if len(changes) > 0 && binary.BigEndian.Uint64(mark[saltBytes:]) != uint64(s.durable.txid) {
		corrupt.Message = "after a crash an earlier version has used the file, without the changes in " + s.path + WALSuffix
		return corrupt
	}
	s.durable.add(changes, s.cache.reset)
	return nil
}
