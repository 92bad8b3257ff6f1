package pgmeta

import (
	"bytes"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/lru"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

const (
	// cacheBytes is enough for the heads and cursors of 10,000 queues, at 3 KB for each queue.
	cacheBytes = 32 << 20
	// entryBytes is the memory that a cached row needs besides its key and frame.
	entryBytes = 200

	// A row's contention rises by conflictPenalty when a commit finds that another process has changed the row, and falls
	// by one with any other commit. Above conflictPenalty, commits lock the row first. So a single conflict is tolerated,
	// but conflicts in more than a fifth of the commits are not.
	conflictPenalty = 4
	maxContention   = 8 * conflictPenalty
)

// rowCache holds the frames that this process has last written or read. They are only predictions, which the database
// verifies in each commit. Only Store.Cached returns them.
type rowCache struct {
	// commits counts the calls of storeCommitted.
	commits atomic.Uint64

	mu   sync.Mutex // guards rows
	rows lru.Sized[meta.Key, cachedRow]
}

type cachedRow struct {
	// frame is immutable.
	frame      []byte
	contention int
	// commit is the value of rowCache.commits after the last commit that included the row.
	commit uint64
	// confirmed is the start of the last statement that wrote or read the frame.
	confirmed time.Time
}

func (r cachedRow) contended() bool { return r.contention > conflictPenalty }

func newRowCache() *rowCache {
	return &rowCache{rows: lru.NewSized[meta.Key, cachedRow](cacheBytes)}
}

// Cached implements consume.RecordCache. It leaves out the rows that other processes have changed lately.
func (s *Store) Cached(key meta.Key, maxAge time.Duration) meta.Record {
	r := s.cache.get(key)
	if r.frame == nil || r.contention > 0 || time.Since(r.confirmed) >= maxAge {
		return nil
	}
	item, err := record.Decode(key, r.frame)
	if err != nil {
		return nil // a read reports the damage
	}
	return item.Record
}

// get returns the zero value for a row that is absent or unknown.
func (c *rowCache) get(key meta.Key) cachedRow {
	c.mu.Lock()
	defer c.mu.Unlock()
	r, _ := c.rows.Get(key)
	return r
}

// storeCommitted records the rows as a batch has left them.
func (c *rowCache) storeCommitted(slots map[meta.Key]*slot, began time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	commit := c.commits.Add(1)
	for key, sl := range slots {
		r := cachedRow{frame: sl.stored, contention: max(sl.cached.contention-1, 0), commit: commit, confirmed: began}
		if sl.cached.frame != nil && !bytes.Equal(sl.cached.frame, sl.stored) {
			r.contention = min(sl.cached.contention+conflictPenalty, maxContention)
		}
		if sl.changed {
			r.frame = sl.frame
		}
		c.store(key, r)
	}
}

// storeRead records the result of a read, with a nil frame for an absent row. commits is the value of c.commits before the
// read, which keeps a slow read from replacing the frame of a later commit.
func (c *rowCache) storeRead(key meta.Key, frame []byte, commits uint64, began time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	r, _ := c.rows.Get(key)
	if r.commit <= commits && !began.Before(r.confirmed) {
		r.frame, r.confirmed = frame, began
		c.store(key, r)
	}
}

// store replaces a row with a copy of r. The caller holds mu.
func (c *rowCache) store(key meta.Key, r cachedRow) {
	if !worthCaching(r.frame) {
		c.rows.Remove(key)
		return
	}
	r.frame = bytes.Clone(r.frame)
	c.rows.Add(key, r, entryBytes+len(key.PK)+len(key.SK)+len(r.frame))
}

// worthCaching excludes payloads and pages, which are many, large and rarely changed. A frame begins with its kind.
func worthCaching(frame []byte) bool {
	return len(frame) > 0 && meta.Kind(frame[0]) != meta.KindPayload && meta.Kind(frame[0]) != meta.KindPage
}
