package boltmeta

import (
	"errors"
	"os"
	"path/filepath"
	"time"

	bolt "go.etcd.io/bbolt"
	berrors "go.etcd.io/bbolt/errors"

	"github.com/spillway-mq/spillway/internal/lib/osfile"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// minPause is the minimum time for which commits are rejected after one has failed. Each failure makes bbolt walk
	// the file to find its free pages.
	minPause = 100 * time.Millisecond
	// pauseFactor makes the pause a multiple of the duration of the failed commit, if that is longer.
	pauseFactor = 4
	// defaultPageSize is that of new files and exports. bbolt would take the machine's, and so write four times as much on a Mac.
	defaultPageSize = 4096
)

// initialMap is address space, not memory. It keeps bbolt from remapping, which waits for all readers, until the file reaches
// this size.
func initialMap() int {
	if !osfile.CanMapPastEnd {
		return 0 // the file would grow to that size at once
	}
	return 1 << 30
}

// failure describes a failed commit.
type failure struct {
	// txid is the ID of the transaction, or 0 if no commit was attempted.
	txid int
	// mustReopen means that bbolt's state in memory cannot be trusted, because it panicked or could not roll back.
	mustReopen bool
	took       time.Duration
	// grew means that the batch included a request that grows the file.
	grew bool
}

// writable returns an error if no commit may be attempted now, and reopens the file if necessary. If growthErr is not
// nil, requests that grow the file must fail with it, while others may proceed.
func (s *Store) writable() (growthErr, err error) {
	if time.Now().Before(s.pausedUntil) {
		if !s.onlyGrowthPaused {
			return nil, s.pauseErr
		}
		growthErr = s.pauseErr
	}
	if s.db == nil { // only the committer writes db while it runs
		return growthErr, s.reopen()
	}
	return growthErr, checkInPlace(s.path, s.file)
}

// checkInPlace checks that path still refers to the open file. Otherwise all further writes would be lost when the
// process exits.
func checkInPlace(path string, file os.FileInfo) error {
	at, err := os.Stat(path)
	if err == nil && os.SameFile(at, file) || err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil
	}
	return &queue.Error{
		Op: "commit", Subject: path, Kind: queue.KindUnavailable, Err: err,
		Message: "the file was moved, removed or replaced while the server uses it: put it back, or restart the server",
	}
}

// abandon ends the transaction of a batch that changed nothing. While the WAL is in use, the transaction is kept for
// the next batch instead.
func (b *batch) abandon() error {
	if b.tx == nil || b.store.wal != nil {
		return nil
	}
	_, err := guarded("end transaction", b.tx.Rollback)
	b.tx = nil
	if err != nil {
		return b.store.handleFailure(nil, &failure{mustReopen: true}, err)
	}
	return nil
}

// handleFailure is Store.handleFailure for a batch that failed before its commit began.
func (b *batch) handleFailure(err error) error {
	if flushErr := b.store.finishFlush(b); flushErr != nil {
		return flushErr
	}
	tx := b.tx
	b.tx = nil
	return b.store.handleFailure(tx, nil, err)
}

// handleFailure recovers from a failed commit and returns the error for the batch's requests. f is nil if the commit had
// not begun.
//
// A bbolt commit can fail at three stages:
//   - Spilling, growing the file, or writing or syncing data pages. No meta page refers to the pages, so nothing
//     happened. bbolt rolls back and rebuilds its free list.
//   - Writing the meta page. Readers of the file see no change either: a torn page fails its checksum, so the older
//     meta page is used.
//   - Syncing the meta page. Readers of the file see the commit, but it may not be on disk. Continuing would be unsafe,
//     because the next commit reuses pages that the older meta page needs.
//
// The transaction ID that a reader now finds in the file distinguishes the last case from the others.
func (s *Store) handleFailure(tx *bolt.Tx, f *failure, err error) error {
	err = translate("commit", s.path, err)
	if f == nil {
		f = &failure{}
	}
	if tx != nil && s.endTx(tx) != nil {
		f.mustReopen = true
	}
	// A checkpoint may already have rewound the WAL and changed its salt. Another entry would overwrite acknowledged
	// ones, under a salt that the file may not have.
	s.closeWAL()
	s.cache.reset()
	s.reclaimer.tailErased.Store(false) // the commit may have written records after the last page
	s.pauseErr, s.pausedUntil = err, time.Now().Add(max(minPause, pauseFactor*f.took))
	s.onlyGrowthPaused = f.grew && queue.Is(err, queue.KindFull)
	if !f.mustReopen {
		at, readErr := s.txidInFile()
		if readErr == nil && (f.txid == 0 || at < f.txid) {
			return err // the meta page was not written
		}
	}
	// Readers that have seen the new meta page hold dbMu while they wait for it to be published. They must be released
	// first, or reopen would wait for them.
	s.durable.fail()
	reopenErr := s.reopen()
	if f.txid == 0 {
		return err // no commit was attempted
	}
	if reopenErr == nil {
		if at, readErr := s.txidInFile(); readErr == nil && at < f.txid {
			return err
		}
	}
	return s.unknownOutcome(err)
}

func (s *Store) unknownOutcome(err error) error {
	return &queue.Error{
		Op: "commit", Subject: s.path, Kind: queue.KindOutcomeUnknown,
		Message: "the commit may or may not have been written", Err: err,
	}
}

// endTx rolls back tx, unless bbolt has already done so.
func (s *Store) endTx(tx *bolt.Tx) error {
	_, err := guarded("roll back", func() error {
		if err := tx.Rollback(); !errors.Is(err, berrors.ErrTxClosed) {
			return err
		}
		return nil
	})
	return err
}

// txidInFile returns the ID of the commit that a reader would see now.
func (s *Store) txidInFile() (txid int, err error) {
	_, err = guarded("read meta page", func() error {
		tx, err := s.db.Begin(false)
		if err != nil {
			return err
		}
		txid = tx.ID()
		return tx.Rollback()
	})
	return txid, err
}

// reopen closes the file, makes sure that its current meta page is on disk, and opens it again. After an error the
// store is down, and the committer retries with its next batch.
func (s *Store) reopen() error {
	s.dbMu.Lock()
	defer s.dbMu.Unlock()
	err := syncMetaPages(s.path)
	if s.db != nil {
		// The file is closed even if the sync has failed. That releases bbolt's file lock, but no commit can run either.
		err = errors.Join(err, closeWithin(s.db, s.opts.LockTimeout))
		s.db = nil
	}
	if err != nil {
		s.down = translate("reopen file", s.path, err)
		return s.down
	}
	err = s.adopt(openFile(s.path, s.opts.LockTimeout))
	if err != nil {
		s.pauseErr, s.pausedUntil, s.onlyGrowthPaused = err, time.Now().Add(minPause), false
	}
	return err
}

// adopt makes db the store's file, unless opening it failed with err. The caller must hold dbMu, or be Open.
func (s *Store) adopt(db *bolt.DB, err error) error {
	s.db, s.down = db, err
	if err != nil {
		return err
	}
	txid, err := s.txidInFile()
	if err == nil {
		s.file, err = os.Stat(s.path)
		err = translate("open store", s.path, err)
	}
	if err != nil {
		s.db, s.down = nil, err
		_ = closeWithin(db, s.opts.LockTimeout)
		return err
	}
	s.allocatedTo = 0
	s.reclaimer.tailErased.Store(false)
	s.durable.raise(txid, s.cache.reset)
	s.dropMappedPages()
	return nil
}

// dropMappedPages limits the memory that the mapped file occupies. A failure has no other consequence.
func (s *Store) dropMappedPages() {
	if s.db != nil {
		_, _ = guarded("drop mapped pages", func() error { return dropMappedPages(s.db) })
	}
}

// openFile opens or creates the file, and makes its content and name durable. A killed process may have left its last
// commit unsynced. Reads would report that commit, and the next one would overwrite pages of the last durable one.
func openFile(path string, lockTimeout time.Duration) (*bolt.DB, error) {
	if err := createIfMissing(path, lockTimeout); err != nil {
		return nil, translate("open store", path, err)
	}
	db, err := openWithAllocator(path, lockTimeout, fastAllocator)
	if err != nil {
		return nil, err
	}
	err = db.Sync()
	if err == nil {
		err = osfile.Sync(filepath.Dir(path))
	}
	if err != nil {
		_ = closeWithin(db, lockTimeout)
		return nil, translate("open store", path, err)
	}
	return db, nil
}

// createIfMissing creates the file under a temporary name, because a power failure can tear bbolt's first write, and the
// next open would report that as damage.
func createIfMissing(path string, lockTimeout time.Duration) error {
	missing := func() bool {
		_, err := os.Lstat(path)
		return errors.Is(err, os.ErrNotExist)
	}
	if !missing() {
		return nil
	}
	next := path + copySuffix
	_ = os.Remove(next) // an interrupted attempt may have left one
	db, err := bolt.Open(next, 0o600, &bolt.Options{Timeout: lockTimeout, PageSize: defaultPageSize})
	if err == nil {
		err = db.Close()
	}
	if err == nil && missing() { // another process may have been faster
		return osfile.Rename(next, path)
	}
	_ = os.Remove(next)
	return err
}

// openWithAllocator verifies the file, opens it with bbolt, and creates its buckets.
func openWithAllocator(path string, lockTimeout time.Duration, allocator bolt.FreelistType) (db *bolt.DB, err error) {
	op := "open store"
	if err := verifyFile(path, lockTimeout); err != nil {
		return nil, translate(op, path, err)
	}
	info, statErr := os.Stat(path)
	_, err = guarded(op, func() error {
		var err error
		db, err = openAt(path, lockTimeout, allocator)
		return err
	})
	if err != nil {
		if isFull(err) && (errors.Is(statErr, os.ErrNotExist) || statErr == nil && info.Size() == 0) {
			err = errors.Join(err, removeIncomplete(path))
		}
		return nil, translate(op, path, err)
	}
	_, err = guarded(op, func() error {
		missing := false
		err := db.View(func(tx *bolt.Tx) error {
			_, err := bucketsOf(tx, nil)
			missing = err != nil
			return nil
		})
		if err != nil || !missing {
			return err
		}
		return db.Update(createBuckets)
	})
	if err != nil {
		_ = closeWithin(db, lockTimeout)
		return nil, translate(op, path, err)
	}
	return db, nil
}

// openReadOnly verifies the file and opens it without changing it.
func openReadOnly(path string, lockTimeout time.Duration) (db *bolt.DB, err error) {
	op := "open store"
	if _, err := os.Stat(path); err != nil {
		return nil, translate(op, path, err) // bbolt would report a failure to lock it
	}
	if err := verifyFile(path, lockTimeout); err != nil {
		return nil, translate(op, path, err)
	}
	_, err = guarded(op, func() error {
		var err error
		db, err = bolt.Open(path, 0o600, &bolt.Options{Timeout: lockTimeout, ReadOnly: true})
		return err
	})
	return db, translate(op, path, err)
}

// openAt opens and locks the file, and checks that it is still the one at path. Until the lock is held, another process
// may replace it (keys.go).
func openAt(path string, lockTimeout time.Duration, allocator bolt.FreelistType) (*bolt.DB, error) {
	var opened os.FileInfo
	db, err := bolt.Open(path, 0o600, &bolt.Options{
		Timeout:         lockTimeout,
		NoFreelistSync:  true,
		FreelistType:    allocator,
		InitialMmapSize: initialMap(),
		PageSize:        defaultPageSize,
		OpenFile: func(name string, flag int, perm os.FileMode) (*os.File, error) {
			f, err := os.OpenFile(name, flag, perm)
			if err == nil {
				opened, err = f.Stat()
			}
			return f, err
		},
	})
	if err != nil {
		return nil, err
	}
	if err := checkInPlace(path, opened); err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return db, nil
}

// removeIncomplete removes an empty file whose initialization failed on a full disk. The next open would otherwise report
// its incomplete first four pages as damage.
func removeIncomplete(path string) error {
	const pages = 4
	info, err := os.Stat(path)
	if err != nil || info.Size() >= pages*defaultPageSize {
		return err
	}
	return os.Remove(path)
}

// closeFile closes the file after a last commit that writes the free list, which saves the next open a walk of the
// file. That commit may fail, because the list can be rebuilt. It is skipped if the file has a mark, which must name
// the last commit.
func closeFile(db *bolt.DB, path string, marked bool) error {
	_, err := guarded("close store", func() error {
		if !marked {
			db.NoFreelistSync = false
			_ = db.Update(func(*bolt.Tx) error { return nil })
		}
		return db.Close()
	})
	return translate("close store", path, err)
}

// closeWithin closes db, but waits no longer than limit. A panic inside bbolt can leave one of its locks held forever,
// and then this process cannot close the file.
func closeWithin(db *bolt.DB, limit time.Duration) error {
	closed := make(chan error, 1)
	go func() {
		_, err := guarded("close file", db.Close)
		closed <- err
	}()
	t := time.NewTimer(limit)
	defer t.Stop()
	select {
	case err := <-closed:
		return err
	case <-t.C:
		return &queue.Error{Op: "close file", Kind: queue.KindUnavailable, Message: "the file is stuck: restart the process"}
	}
}
