package fileblob

import (
	"sync"

	"github.com/spillway-mq/spillway/internal/lib/lru"
)

// handles is an LRU cache of open packs, used for reading and for marking entries deleted.
type handles struct {
	disk disk

	mu   sync.Mutex // guards open, and the refs of every handle
	open lru.Unsynchronized[packID, *handle]
}

// handle is a reference-counted open pack. It is closed once it has no users and has left the cache.
type handle struct {
	owner *handles
	f     file
	refs  int // number of users, plus one while cached
}

func newHandles(d disk, limit int) *handles {
	open := lru.NewUnsynchronized(limit, func(_ packID, h *handle) { h.unref() })
	return &handles{disk: d, open: open}
}

func (hs *handles) count() int {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	return hs.open.Len()
}

// acquire returns an open handle for a pack, which the caller must release. Disk errors are returned unwrapped.
func (hs *handles) acquire(id packID) (*handle, error) {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	h, ok := hs.open.Get(id)
	if !ok {
		// Opening under the lock delays other callers by microseconds, but ensures that a pack is opened only once.
		f, err := hs.disk.Open(packName(id), false)
		if err != nil {
			return nil, err
		}
		h = &handle{owner: hs, f: f, refs: 1}
		hs.open.Add(id, h)
	}
	h.refs++
	return h, nil
}

// unref releases one reference. The caller must hold the lock.
func (h *handle) unref() {
	h.refs--
	if h.refs == 0 {
		_ = h.f.Close() // writes were already synced, so no data can be lost
	}
}

func (h *handle) release() {
	h.owner.mu.Lock()
	defer h.owner.mu.Unlock()
	h.unref()
}

// evict drops the handle of a removed pack from the cache.
func (hs *handles) evict(id packID) {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	hs.open.Remove(id)
}

func (hs *handles) close() {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	hs.open.Purge()
}
