package bucketbackup

import (
	"cmp"
	"context"
	"io"
	"maps"
	"slices"
	"sync"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxTrackedBytes bounds the changes that wait for the next cut. Beyond it they are dropped, and a new generation begins
	// once the bucket responds again. Objects count only with their keys.
	maxTrackedBytes = 64 << 20
	// maxDeferredBytes is the size at which deferrable changes are shipped on their own.
	maxDeferredBytes = maxTrackedBytes / 8
	// entryOverhead estimates the memory of a map entry.
	entryOverhead = 64
)

// Tracker collects the changes of a data folder. It is the boltmeta.Feed of the metadata store, and must also see every write to
// the object store (see Objects). It is safe for concurrent use.
type Tracker struct {
	// Deferrable, unless nil, selects the changed entries that are shipped only along with others, and do not count as lag. Set it
	// before the first change. Only the committer calls it.
	Deferrable func(key string, value []byte) bool

	clock queue.Clock
	// changed has a value while a cut may be due.
	changed chan struct{}

	mu sync.Mutex // guards the following
	// interrupt ends the current generation. Without one it is nil, and no changes are kept.
	interrupt func()
	pending   cut
	// uploading counts the calls of Put that are under way, by key.
	uploading map[string]int
	// pendingSince is the time of the oldest change that no cut has taken, and takenSince that of the oldest one that was taken
	// or dropped and is not in a restore point. Each is 0 if there is none.
	pendingSince, takenSince queue.Millis
}

// cut holds the changes between two moments at which no commit was under way.
type cut struct {
	// records has nil for a deleted entry, and objects has false for a deleted object.
	records map[string][]byte
	objects map[string]bool
	bytes   int
	// growth is the size of the created objects, less that of the deleted ones.
	growth int64
	// uploading has the objects that were being written. They can be visible, and so be referred to, before Put returns.
	uploading []string
	// due is set unless all changes are deferrable.
	due bool
}

func newCut() cut { return cut{records: make(map[string][]byte), objects: make(map[string]bool)} }

// NewTracker returns a Tracker for a folder of which nothing is known to be shipped.
func NewTracker(clock queue.Clock) *Tracker {
	return &Tracker{clock: clock, changed: make(chan struct{}, 1), uploading: make(map[string]int), takenSince: clock.Millis()}
}

// Changed implements boltmeta.Feed.
func (t *Tracker) Changed(key string, value []byte) {
	t.track(t.Deferrable != nil && t.Deferrable(key, value), func(c *cut) {
		old, known := c.records[key]
		if !known {
			c.bytes += entryOverhead + len(key)
		}
		var kept []byte
		if value != nil { // most changes replace a head or a cursor, whose buffer can be reused
			kept = old[:0]
			kept = append(kept, value...)
			if kept == nil {
				kept = []byte{}
			}
		}
		c.records[key], c.bytes = kept, c.bytes+cap(kept)-cap(old)
	})
}

// Interrupted implements boltmeta.Feed.
func (t *Tracker) Interrupted() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.drop()
}

func (t *Tracker) objectChanged(key string, exists bool, growth int64) {
	t.track(false, func(c *cut) {
		c.growth += growth
		c.objects[key], c.bytes = exists, c.bytes+entryOverhead+len(key)
	})
}

func (t *Tracker) track(deferrable bool, add func(*cut)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.interrupt == nil {
		return // the next generation's snapshot has the change
	}
	add(&t.pending)
	if !t.pending.due && (!deferrable || t.pending.bytes > maxDeferredBytes) {
		t.pending.due, t.pendingSince = true, t.clock.Millis()
		t.requestCut()
	}
	if t.pending.bytes > maxTrackedBytes {
		t.drop()
	}
}

func (t *Tracker) requestCut() {
	select {
	case t.changed <- struct{}{}:
	default:
	}
}

// drop discards the pending changes and ends the generation. The caller must hold mu.
func (t *Tracker) drop() {
	if t.interrupt != nil {
		t.interrupt()
	}
	t.takenSince = cmp.Or(t.takenSince, t.pendingSince, t.clock.Millis())
	t.interrupt, t.pending, t.pendingSince = nil, cut{}, 0
}

// begin starts to keep changes for a new generation, and calls interrupt if it has to drop them.
func (t *Tracker) begin(interrupt func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.interrupt, t.pending = interrupt, newCut()
}

// take returns the pending changes, or false if some were dropped. It must be called between two commits.
func (t *Tracker) take() (cut, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.interrupt == nil {
		return cut{}, false
	}
	taken := t.pending
	taken.uploading = slices.Collect(maps.Keys(t.uploading))
	t.pending, t.pendingSince, t.takenSince = newCut(), 0, cmp.Or(t.takenSince, t.pendingSince)
	return taken, true
}

// shipped records that the last cut has become a restore point.
func (t *Tracker) shipped() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.interrupt != nil { // otherwise later changes were dropped
		t.takenSince = 0
	}
}

// unshippedSince returns the time of the oldest change that no restore point has, or 0.
func (t *Tracker) unshippedSince() queue.Millis {
	t.mu.Lock()
	defer t.mu.Unlock()
	return cmp.Or(t.takenSince, t.pendingSince)
}

// Objects returns a store that reports its changes to t. All writes must go through it.
func (t *Tracker) Objects(store blob.Store) blob.Store { return trackedObjects{store, t} }

type trackedObjects struct {
	blob.Store
	tracker *Tracker
}

func (s trackedObjects) Create(ctx context.Context, prefix string, data []byte) (string, error) {
	key, err := s.Store.Create(ctx, prefix, data)
	if err == nil {
		s.tracker.objectChanged(key, true, int64(len(data)))
	}
	return key, err
}

func (s trackedObjects) Put(ctx context.Context, key string, r io.Reader, want blob.Expected) (blob.Info, error) {
	s.tracker.countUpload(key, 1)
	defer s.tracker.countUpload(key, -1)
	info, err := s.Store.Put(ctx, key, r, want)
	// The caller knows the key, so it can use the object after these errors too.
	if err == nil || queue.Is(err, queue.KindOutcomeUnknown) || queue.Is(err, queue.KindExists) {
		s.tracker.objectChanged(key, true, info.Size)
	}
	return info, err
}

func (t *Tracker) countUpload(key string, delta int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.uploading[key] += delta
	if t.uploading[key] == 0 {
		delete(t.uploading, key)
	}
}

// Delete reports the objects first. No record refers to them any more, so the backup does not need them even if this call fails.
func (s trackedObjects) Delete(ctx context.Context, keys ...string) error {
	for _, key := range keys {
		info, _ := s.Head(ctx, key) // an error only delays the next snapshot
		s.tracker.objectChanged(key, false, -info.Size)
	}
	return s.Store.Delete(ctx, keys...)
}
