package boltmeta

import (
	"errors"
	"os"
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/spillway-mq/spillway/internal/lib/osfile"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// A damaged key is worse than a damaged value. It may lie outside the range that is being read, which would end the read
// early, and it misleads bbolt's binary search for the other keys of its page. The checksum of a frame covers its key, so
// a key with one flipped bit can be recovered. A call that finds one reports it, and the committer then rewrites the file.

// intactAt reports whether a frame matches the stored key k.
func intactAt(bucket byte, k string, frame []byte) bool {
	key, ok := keyAt(bucket, k)
	return ok && record.Intact(key, frame)
}

// recoverKey returns the key under which a frame was written, if that differs from the stored key k in one bit.
func recoverKey(bucket byte, k string, frame []byte) (written string, ok bool) {
	candidate := []byte(k)
	for bit := range 8 * len(candidate) {
		candidate[bit/8] ^= 1 << (bit % 8)
		if intactAt(bucket, string(candidate), frame) {
			return string(candidate), true
		}
		candidate[bit/8] ^= 1 << (bit % 8)
	}
	return "", false
}

// decodeAt decodes a key and value that buckets.walk has returned. known may be nil.
func decodeAt(bucket byte, k string, frame []byte, known *meta.KnownItems) (meta.Key, meta.Item, error) {
	key, _ := keyAt(bucket, k)
	if frame == nil {
		return key, meta.Item{}, damagedKey(key)
	}
	item, err := record.DecodeUnlessKnown(key, frame, known)
	return key, item, err
}

func damagedKey(key meta.Key) error {
	return (&meta.Damaged{At: key, Cause: meta.CauseKey, Err: errors.New("its key is damaged; a running server repairs it")}).Corrupt()
}

// checkSearch returns an error if a damaged key may have misled the search for k. A misled binary search always ends
// next to the key that has misled it.
func (b buckets) checkSearch(bucket byte, k string) error {
	c := b.file[bucket].Cursor()
	after, afterValue := c.Seek([]byte(k))
	step := c.Prev
	if after == nil {
		step = c.Last
	}
	before, beforeValue := step()
	for _, e := range [...]struct{ k, v []byte }{{after, afterValue}, {before, beforeValue}} {
		if e.k == nil {
			continue
		}
		if written, recovered := writtenKey(bucket, string(e.k), e.v); recovered {
			b.onDamagedKey()
			key, _ := keyAt(bucket, written)
			return damagedKey(key)
		}
	}
	return nil
}

// confirmAbsent returns an error if get may have missed a record because of a damaged key.
func (b buckets) confirmAbsent(key meta.Key) error {
	k := storageKey(key)
	if _, deleted := b.recent.Get(k); deleted {
		return nil
	}
	return b.checkSearch(k[0], k[1:])
}

const (
	// keyRepairPause is the time between two attempts to repair keys while the store is open.
	keyRepairPause = time.Minute
	// copySuffix is appended to the file's name while a new file or a repaired copy is being written.
	copySuffix = ".new"
	// copyTxBytes is what one transaction copies, and holds in memory.
	copyTxBytes = 16 << 20
)

// requestKeyRepair makes the committer repair the keys before its next commit.
func (s *Store) requestKeyRepair() {
	s.keysDamaged.Store(true)
	s.queue.signal()
}

// repairKeysIfRequested runs on the committer, so writes wait for it. Until the repair, a checkpoint could miss the keys
// that it deletes. A failure leaves the file as it is, and the next read of the key requests another attempt.
func (s *Store) repairKeysIfRequested(b *batch) {
	if !s.keysDamaged.Load() || s.snapshots.Load() > 0 || time.Now().Before(s.nextKeyRepair) {
		return
	}
	s.keysDamaged.Store(false)
	err := s.endWAL(b)
	if err == nil && s.db != nil {
		_, err = s.repairKeys()
		if s.opts.Feed != nil {
			s.opts.Feed.Interrupted()
		}
	}
	if err != nil {
		s.nextKeyRepair = time.Now().Add(keyRepairPause)
	}
}

// repairKeys replaces the file by a copy if keys are damaged or out of order, and returns the recovered keys. The copy has
// all keys in order. It reads the whole file, which must have no mark.
//
// The copy is renamed into place once it is on disk, so a crash leaves one complete file or the other. The old file stays
// locked until after the rename. A process that waited for the lock then detects that it has opened a removed file (openAt).
func (s *Store) repairKeys() (repaired []meta.Key, _ error) {
	const op = "repair keys"
	unordered := false
	_, err := guarded(op, func() error {
		return s.db.View(func(tx *bolt.Tx) error {
			var previous [len(bucketNames)]string
			return eachEntry(tx, func(bucket byte, k string, _ []byte, recovered bool) error {
				if key, _ := keyAt(bucket, k); recovered {
					repaired = append(repaired, key)
				}
				unordered, previous[bucket] = unordered || k <= previous[bucket], k
				return nil
			})
		})
	})
	if err != nil || len(repaired) == 0 && !unordered {
		return nil, translate(op, s.path, err)
	}
	next := s.path + copySuffix
	_ = os.Remove(next) // a failed attempt may have left one
	err = copyFile(s.db, next)
	s.dbMu.Lock()
	defer s.dbMu.Unlock()
	if err == nil {
		err = checkInPlace(s.path, s.file) // do not overwrite a file that someone has put there
	}
	if err == nil && !osfile.CanReplaceOpen {
		err = s.db.Close()
	}
	if err == nil {
		err = osfile.Rename(next, s.path)
	}
	if err != nil {
		_ = os.Remove(next)
		return nil, translate(op, s.path, err)
	}
	return repaired, s.adopt(s.openReplacement(s.db))
}

// eachEntry calls visit for all entries of the file in stored order. If recovered is set, k is not the stored key.
func eachEntry(tx *bolt.Tx, visit func(bucket byte, k string, v []byte, recovered bool) error) error {
	b, err := bucketsOf(tx, nil)
	for i := 0; i < len(b.file) && err == nil; i++ {
		err = b.file[i].ForEach(func(stored, v []byte) error {
			k, recovered := writtenKey(byte(i), string(stored), v)
			return visit(byte(i), k, v, recovered)
		})
	}
	return err
}

// writtenKey returns the recovered key if the stored key k is damaged, and otherwise k.
func writtenKey(bucket byte, k string, frame []byte) (_ string, recovered bool) {
	if bucket != inExpiry && !intactAt(bucket, k, frame) {
		if written, ok := recoverKey(bucket, k, frame); ok {
			return written, true
		}
	}
	return k, false
}

// copyWithRecoveredKeys copies all entries. If two have the same key, it keeps the one that is intact under its stored
// key, which is either the newer one or the rightful owner of that key.
func copyWithRecoveredKeys(to, from *bolt.DB) error {
	return from.View(func(source *bolt.Tx) error {
		var pending []change
		size := 0
		flush := func() error {
			defer func() { pending, size = pending[:0], 0 }()
			return to.Update(func(tx *bolt.Tx) error {
				err := createBuckets(tx)
				for i := 0; i < len(pending) && err == nil; i++ {
					c := pending[i]
					bucket, k := tx.Bucket([]byte(bucketNames[c.key[0]])), []byte(c.key[1:])
					if old := bucket.Get(k); old == nil || !intactAt(c.key[0], c.key[1:], old) {
						err = bucket.Put(k, c.value)
					}
				}
				return err
			})
		}
		var last []change
		err := eachEntry(source, func(bucket byte, k string, v []byte, recovered bool) error {
			c := change{string(bucket) + k, v}
			if recovered {
				last = append(last, c)
				return nil
			}
			pending, size = append(pending, c), size+len(k)+len(v)
			if size < copyTxBytes {
				return nil
			}
			return flush()
		})
		if err != nil {
			return err
		}
		pending = append(pending, last...)
		return flush()
	})
}

// copyFile creates a file, fills it with copyWithRecoveredKeys, and syncs it.
func copyFile(db *bolt.DB, path string) error {
	_, err := guarded("copy file", func() error {
		to, err := bolt.Open(path, 0o600, &bolt.Options{NoSync: true, NoFreelistSync: true, FreelistType: bolt.FreelistMapType, PageSize: defaultPageSize})
		if err != nil {
			return err
		}
		err = copyWithRecoveredKeys(to, db)
		if err == nil {
			to.NoFreelistSync = false // saves the next open a walk of the file
			err = errors.Join(to.Update(func(*bolt.Tx) error { return nil }), to.Sync())
		}
		return errors.Join(err, to.Close())
	})
	return err
}

// openReplacement closes db, over whose file a copy was renamed, and opens the copy.
func (s *Store) openReplacement(db *bolt.DB) (*bolt.DB, error) {
	// Closing blocks until the operating system has freed the old file.
	if err := db.Close(); err != nil {
		return nil, translate("open store", s.path, err)
	}
	return openFile(s.path, s.opts.LockTimeout)
}
