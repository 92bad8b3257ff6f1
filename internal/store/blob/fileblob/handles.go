package fileblob

import (
	"sync"

	"github.com/hashicorp/golang-lru/v2/simplelru"
)

// handles keeps the packs that were used last open, for reading and for marking deletions.
type handles struct {
	disk disk

	mu   sync.Mutex // guards open, and the refs of every handle
	open *simplelru.LRU[uint32, *handle]
}

// handle is an open pack. It is closed when its last user is done with it and it is no longer kept.
type handle struct {
	owner *handles
	f     file
	refs  int // its users, and one while it is kept
}

func newHandles(d disk, limit int) *handles {
	// The error is of a limit that is not positive.
	open, _ := simplelru.NewLRU(limit, func(_ uint32, h *handle) { h.drop() })
	return &handles{disk: d, open: open}
}

func (hs *handles) count() int {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	return hs.open.Len()
}

// acquire gives an open handle of a pack; the caller must release it. The error is the disk's.
func (hs *handles) acquire(seq uint32) (*handle, error) {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	h, ok := hs.open.Get(seq)
	if !ok {
		// Opening under the lock makes others wait some microseconds, and never opens a pack twice.
		f, err := hs.disk.Open(packName(seq), false)
		if err != nil {
			return nil, err
		}
		h = &handle{owner: hs, f: f, refs: 1}
		hs.open.Add(seq, h)
	}
	h.refs++
	return h, nil
}

// drop gives up one ref; the caller holds the lock.
func (h *handle) drop() {
	if h.refs--; h.refs == 0 {
		_ = h.f.Close() // it was read, or synced before; there is nothing to lose
	}
}

func (h *handle) release() {
	h.owner.mu.Lock()
	defer h.owner.mu.Unlock()
	h.drop()
}

// forget no longer keeps the handle of a pack that is removed.
func (hs *handles) forget(seq uint32) {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	hs.open.Remove(seq)
}

func (hs *handles) close() {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	hs.open.Purge()
}
