package boltmeta

import (
	"bytes"
	"cmp"
	"context"
	"sync"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// watermark tracks what is published: the ID of the last bbolt transaction, and the recent changes on top of it.
//
// A bbolt commit writes the meta page and then syncs it. A read transaction that begins in between sees data that a
// loss of power could still undo, and that the cache does not show yet. Such a reader has an ID above the watermark,
// and waits:
//
//	committer: meta page of 8 written   | synced | cache published | watermark 8
//	reader:              begins, id 8 ──────── waits ────────────────▶ reads
//
// This cannot deadlock. The committer waits for readers only to remap the file, which it does before it writes the meta
// page, and it raises the watermark before the next commit.
type watermark struct {
	mu      sync.Mutex // guards the fields below
	txid    int
	changed chan struct{} // closed and replaced when txid or failed changes
	failed  bool          // the commit after txid failed, so do not wait for it
	// recent is modified only by the committer, which may read it without mu. Readers use shared, a copy made on
	// demand.
	recent, shared *recent
	// unflushed has the changes since the start of a flush. It is nil from the start of the next checkpoint on.
	unflushed *recent
}

func newWatermark() *watermark { return &watermark{changed: make(chan struct{}), recent: new(recent)} }

// raise publishes a transaction. toCache runs under the same lock; otherwise a reader could see a record and then an
// older version of it.
func (w *watermark) raise(txid int, toCache func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	toCache()
	// A new transaction has the recent changes, except those that came during a flush. The ID stays the same if the
	// file was reopened after a failed commit, and then the file has none of them.
	if txid != w.txid && w.recent.Len() > 0 {
		w.recent, w.shared = cmp.Or(w.unflushed, new(recent)), nil
	}
	w.set(txid, false)
}

// beginFlush returns the changes that a flush is to write. Later changes stay recent when the flush is published.
func (w *watermark) beginFlush() *recent {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.unflushed = new(recent)
	return w.recent.Copy()
}

// beginCheckpoint announces that the next transaction has all recent changes.
func (w *watermark) beginCheckpoint() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.unflushed = nil
}

// add is like raise for changes that were written to the WAL.
func (w *watermark) add(changes []change, toCache func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	toCache()
	for _, c := range changes {
		value := bytes.Clone(c.value)
		w.recent.Set(c.key, value)
		if w.unflushed != nil {
			w.unflushed.Set(c.key, value)
		}
	}
	w.shared = nil
}

// now returns the published state.
func (w *watermark) now() (txid int, _ *recent) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.shared == nil {
		w.shared = w.recent.Copy()
	}
	return w.txid, w.shared
}

// fail wakes the readers that wait for the current commit, which will not be published.
func (w *watermark) fail() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.set(w.txid, true)
}

func (w *watermark) set(txid int, failed bool) {
	w.txid, w.failed = txid, failed
	close(w.changed)
	w.changed = make(chan struct{})
}

// wait blocks until txid is published.
func (w *watermark) wait(ctx context.Context, op string, txid int) error {
	for {
		w.mu.Lock()
		changed, at, failed := w.changed, w.txid, w.failed
		w.mu.Unlock()
		switch {
		case txid <= at:
			return nil
		case failed:
			return &queue.Error{Op: op, Kind: queue.KindUnavailable, Message: "a commit failed and the file is being reopened"}
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return meta.Canceled(ctx, op)
		}
	}
}
