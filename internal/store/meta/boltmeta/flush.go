package boltmeta

import (
	"errors"
	"time"

	bolt "go.etcd.io/bbolt"
)

// A checkpoint blocks commits while it writes. So before the WAL is full, a flush writes the recent changes to
// the file in the background, while commits continue to go to the WAL. The checkpoint that follows has little left to do.
//
// A flush keeps the WAL's salt. After a crash the whole WAL is replayed, which gives the same records whether or not the
// file has the flush.

const (
	// flushAtPercent is how much of the WAL, or of maxRewritten, is used when a flush starts.
	flushAtPercent = 85
	// flushAtEntries starts a flush earlier while commits are small. The disk makes a sync of the WAL wait for the pages
	// of a flush, so several small flushes delay a commit less than a large one.
	flushAtEntries = 200
)

// flush is a commit to the file that runs in the background. It owns bbolt's only write transaction, so batches use a
// read transaction meanwhile.
type flush struct {
	tx *bolt.Tx
	// done is closed when failure and err are set.
	done    chan struct{}
	failure failure
	err     error
}

// startFlushIfDue is called when a batch no longer needs its transaction.
func (s *Store) startFlushIfDue(b *batch) {
	if s.flush != nil || s.wal == nil || b.tx == nil || !s.wal.needsFlush() {
		return
	}
	if !s.reserveForWAL(b.tx.Size()) {
		return // the space that was reserved earlier suffices only for one checkpoint
	}
	f := &flush{tx: b.tx, done: make(chan struct{}), failure: failure{txid: b.tx.ID()}}
	view, salt := b.buckets, s.wal.salt
	view.recent = s.durable.beginFlush()
	s.flush = f
	b.tx = nil
	go func() {
		defer close(f.done)
		began := time.Now()
		f.failure.mustReopen, f.err = guarded("commit", func() error {
			// The salt stays, but the mark must name the file's last transaction (see replay).
			if err := errors.Join(view.write(nil), putMark(f.tx, salt)); err != nil {
				return err
			}
			return s.commit(f.tx)
		})
		f.failure.took = time.Since(began)
	}()
}

func (w *wal) needsFlush() bool {
	return w.entries >= flushAtEntries || w.end >= walBytes/100*flushAtPercent || w.rewritten >= maxRewritten/100*flushAtPercent
}

// flushed returns a channel that is closed when the flush has ended, or nil if there is none.
func (s *Store) flushed() <-chan struct{} {
	if s.flush == nil {
		return nil
	}
	return s.flush.done
}

// finishFlush waits for the flush, if there is one, and publishes it. If the flush has failed, the WAL still has all changes.
func (s *Store) finishFlush(b *batch) error {
	f := s.flush
	if f == nil {
		return nil
	}
	b.endRead() // the flush may be waiting for readers, to remap the file
	<-f.done
	s.flush = nil
	if err := s.recordCommit(f.tx, &f.failure, f.err); err != nil {
		return err
	}
	s.durable.raise(f.failure.txid, func() {}) // the cache got these changes when they entered the WAL
	return nil
}

// completeFlush makes the checkpoint that follows a flush, if there is one. Ready reports a failure.
func (s *Store) completeFlush(b *batch) {
	if s.flush == nil {
		return
	}
	s.disk.setWritingSince(time.Now())
	defer s.disk.setWritingSince(time.Time{})
	_ = s.checkpoint(b, nil, s.wal != nil)
}

// endRead ends the batch's transaction if that is a read transaction.
func (b *batch) endRead() {
	if b.tx != nil && !b.tx.Writable() {
		_ = b.tx.Rollback() // it fails only if the transaction has ended
		b.tx = nil
	}
}
