package boltmeta

import (
	"bytes"
	"context"
	"sync"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// watermark is the id of the last bolt transaction that is published, with the recent changes on top of it.
//
// bbolt's commit writes the meta
// page and then syncs it; a read transaction that begins in between sees what a loss of power could
// still undo, and what the cache does not show yet. Such a reader has an id above the watermark, and
// waits:
//
//	committer: meta page of 8 written   | synced | cache published | watermark 8
//	reader:              begins, id 8 ──────── waits ────────────────▶ reads
//
// The committer cannot be waiting for that reader in turn: it remaps the file only before it writes
// the meta page, and before the next commit it raises the watermark.
type watermark struct {
	mu      sync.Mutex // guards what is below
	txid    int
	changed chan struct{} // closed, and made anew, when txid or failed change
	failed  bool          // the commit above txid failed: do not wait for it
	// recent is changed by the committer, which may read it without mu. Readers share a copy, made when one needs it.
	recent, shared *recent
}

func newWatermark() *watermark { return &watermark{changed: make(chan struct{}), recent: new(recent)} }

// raise publishes a transaction. toCache runs in the same step, or a reader could see a record and then an older one.
func (w *watermark) raise(txid int, toCache func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	toCache()
	if txid != w.txid && w.recent.Len() > 0 {
		w.recent, w.shared = new(recent), nil
	}
	w.set(txid, false)
}

// add publishes changes that are in the WAL, as raise does.
func (w *watermark) add(changes []change, toCache func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	toCache()
	for _, c := range changes {
		w.recent.Set(c.key, bytes.Clone(c.value))
	}
	w.shared = nil
}

// now is what is published.
func (w *watermark) now() (txid int, _ *recent) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.shared == nil {
		w.shared = w.recent.Copy()
	}
	return w.txid, w.shared
}

// fail wakes those who wait for the current commit: it will not be published.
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

// wait returns once txid is published.
func (w *watermark) wait(ctx context.Context, op string, txid int) error {
	for {
		w.mu.Lock()
		changed, at, failed := w.changed, w.txid, w.failed
		w.mu.Unlock()
		switch {
		case txid <= at:
			return nil
		case failed:
			return &queue.Error{Op: op, Kind: queue.KindUnavailable, Message: "a commit failed and the file is being opened anew"}
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return meta.Canceled(ctx, op)
		}
	}
}
