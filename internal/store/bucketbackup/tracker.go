package bucketbackup

import (
	"cmp"
	"context"
	"io"
	"maps"
	"strings"
	"sync"

	"github.com/spillway-mq/spillway/internal/lib/tasks"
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
	merged  chan mergedObject

	mu sync.Mutex // guards the following
	// interrupt ends the current generation. Without one it is nil.
	interrupt func()
	// dropped is set from a loss of changes until the next generation begins. No changes are kept meanwhile.
	dropped bool
	pending cut
	// pendingSince is the time of the oldest change that no cut has taken, and takenSince that of the oldest one that was taken
	// or dropped and is not in a restore point. Each is 0 if there is none.
	pendingSince, takenSince queue.Millis
}

// cut holds the changes between two moments at which no commit was under way.
type cut struct {
	// records has nil for a deleted entry.
	records map[string][]byte
	// An object can be both deleted and created, in either order. The folder then shows whether it exists.
	created, deleted map[string]bool
	bytes            int
	// due is set unless all changes are deferrable.
	due bool
}

func newCut() cut {
	return cut{records: make(map[string][]byte), created: make(map[string]bool), deleted: make(map[string]bool)}
}

// NewTracker returns a Tracker for a folder that is about to be opened.
func NewTracker(clock queue.Clock) *Tracker {
	return &Tracker{clock: clock, changed: make(chan struct{}, 1), merged: make(chan mergedObject), pending: newCut(), takenSince: clock.Millis()}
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

func (t *Tracker) objectCreated(key string) {
	t.track(false, func(c *cut) { c.addKey(c.created, key) })
}

func (t *Tracker) objectsDeleted(keys []string) {
	for _, key := range keys {
		t.track(false, func(c *cut) { c.addKey(c.deleted, key) })
	}
}

func (c *cut) addKey(set map[string]bool, key string) {
	if !set[key] {
		set[key], c.bytes = true, c.bytes+entryOverhead+len(key)
	}
}

// mayHaveDeleted reports whether an object's deletion may have begun since the last cut.
func (t *Tracker) mayHaveDeleted(key string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.dropped || t.pending.deleted[key]
}

// addEarlier adds the changes that the previous run of the server has left.
func (t *Tracker) addEarlier(earlier cut) {
	t.track(true, func(c *cut) {
		maps.Copy(earlier.records, c.records)
		c.records = earlier.records
		maps.Copy(c.created, earlier.created)
	})
}

func (t *Tracker) track(deferrable bool, add func(*cut)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.dropped {
		return // the next generation's snapshot has the change
	}
	add(&t.pending)
	if !t.pending.due && (!deferrable || t.pending.bytes > maxDeferredBytes) {
		t.pending.due, t.pendingSince = true, t.clock.Millis()
		t.wakeShipper()
	}
	if t.pending.bytes > maxTrackedBytes {
		t.drop()
	}
}

func (t *Tracker) wakeShipper() { tasks.Signal(t.changed) }

// drop discards the pending changes and ends the generation. The caller must hold mu.
func (t *Tracker) drop() {
	if t.interrupt != nil {
		t.interrupt()
	}
	t.takenSince = cmp.Or(t.takenSince, t.pendingSince, t.clock.Millis())
	t.interrupt, t.dropped, t.pending, t.pendingSince = nil, true, newCut(), 0
}

// begin keeps changes for a new generation, and calls interrupt if it has to drop them. It reports whether it has all earlier ones.
func (t *Tracker) begin(interrupt func()) (complete bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	complete, t.dropped, t.interrupt = !t.dropped, false, interrupt
	return complete
}

// take returns the pending changes, or false if some were dropped. It must be called between two commits.
func (t *Tracker) take() (cut, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.dropped {
		return cut{}, false
	}
	taken := t.pending
	t.pending, t.pendingSince, t.takenSince = newCut(), 0, cmp.Or(t.takenSince, t.pendingSince)
	return taken, true
}

// shipped records that the last cut has become a restore point.
func (t *Tracker) shipped() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.dropped {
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
		s.tracker.objectCreated(key)
	}
	return key, err
}

func (s trackedObjects) Put(ctx context.Context, key string, r io.Reader, want blob.Expected) (blob.Info, error) {
	info, err := s.Store.Put(ctx, key, r, want)
	if err == nil && strings.HasPrefix(key, blob.PrefixSegments) {
		s.tracker.awaitUpload(ctx, key)
	}
	s.reportWrite(key, err)
	return info, err
}

// CompleteMultipart is the only call of a multipart upload that the backup sees: unfinished uploads are not shipped.
func (s trackedObjects) CompleteMultipart(ctx context.Context, up blob.Multipart, crc32c uint32) (blob.Info, error) {
	info, err := s.Store.CompleteMultipart(ctx, up, crc32c)
	s.reportWrite(up.Key, err)
	return info, err
}

func (s trackedObjects) reportWrite(key string, err error) {
	// The caller knows the key, so it can use the object after these errors too.
	if err == nil || queue.Is(err, queue.KindOutcomeUnknown) || queue.Is(err, queue.KindExists) {
		s.tracker.objectCreated(key)
	}
}

// Delete reports the objects first, so that the Shipper does not take them for lost. No record refers to them any more, so the
// backup does not need them even if this call fails. The second report covers a listing that has found them in between.
func (s trackedObjects) Delete(ctx context.Context, keys ...string) error {
	s.tracker.objectsDeleted(keys)
	defer s.tracker.objectsDeleted(keys)
	return s.Store.Delete(ctx, keys...)
}
