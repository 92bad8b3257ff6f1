package bucketbackup

import (
	"context"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/tasks"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file uploads objects in bundles. Cuts, snapshots and the background upload all use it, concurrently.

// objectOverhead is more than an object's entry adds to its content within one file.
const objectOverhead = 2 << 10

// selector decides whether an object is uploaded, given its bundle, which may be nil, and whether it is known to be unreadable.
type selector func(b *bundle, unreadable bool) bool

func ifNew(b *bundle, unreadable bool) bool { return (b == nil || b.parts == 0) && !unreadable }
func ifAbsent(b *bundle, _ bool) bool       { return b == nil }
func ifSurvivor(b *bundle, _ bool) bool     { return b != nil && b.needsRepacking() }

// upload returns when the selected objects are in the index, except for those that are unreadable or do not exist. It returns the
// latter. An unreadable object is only reported, because it must not keep everything else from being shipped.
func (g *generation) upload(ctx context.Context, keys []string, needs selector) (notFound []string, _ error) {
	w := &bundleWriter{generation: g}
	defer w.close()
	for len(keys) > 0 {
		var again []string
		var other <-chan struct{}
		for _, key := range keys {
			r, busy := g.inventory.reserve(key, needs)
			if busy != nil {
				again, other = append(again, key), busy
			}
			if r == nil {
				continue
			}
			readErr := w.add(ctx, r)
			if ctx.Err() != nil { // nothing else ends the retries of a request
				return nil, context.Cause(ctx)
			}
			if readErr != nil && g.isGone(ctx, key, readErr) {
				notFound = append(notFound, key)
			} else if readErr != nil {
				g.noteUnreadable(key, readErr)
			}
		}
		w.flush()
		if other != nil {
			select {
			case <-other:
			case <-ctx.Done():
			}
		}
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		keys = again
	}
	return notFound, nil
}

// isGone reports whether a read has failed because the object does not exist. Its bytes can be erased while they are read.
// A corrupt batch counts as gone, so it is reported only if a record needs it: a power failure tears unacknowledged ones.
func (s *Shipper) isGone(ctx context.Context, key string, err error) bool {
	if queue.Is(err, queue.KindCorrupt) && strings.HasPrefix(key, blob.PrefixBatches) {
		return true
	}
	if !queue.Is(err, queue.KindNotFound) {
		_, err = s.Objects.Head(ctx, key)
	}
	return queue.Is(err, queue.KindNotFound)
}

func (s *Shipper) noteUnreadable(key string, err error) {
	if s.inventory.noteUnreadable(key, err) {
		s.Logger.Warn("the backup lacks an object that cannot be read; run spillway fsck", "error", err)
	}
}

// noteLost reports the objects that records need, but that were neither found nor deleted.
func (s *Shipper) noteLost(notFound, needed []string) {
	slices.Sort(notFound)
	for _, key := range needed {
		if _, lost := slices.BinarySearch(notFound, key); lost && !s.Tracker.mayHaveDeleted(key) {
			s.noteUnreadable(key, &queue.Error{Op: "back up", Subject: key, Kind: queue.KindNotFound, Message: "the object is missing or damaged"})
		}
	}
}

// bundleWriter writes objects to one bundle after another.
type bundleWriter struct {
	*generation
	// entries is nil until the first object. open is nil between bundles.
	entries *entryWriter
	open    *bundle
	written []*reservation
	// alone is set if the open bundle takes no further object.
	alone bool
}

// add takes over a reservation, and returns the error of reading its object.
func (w *bundleWriter) add(ctx context.Context, r *reservation) (err error) {
	defer func() {
		if err != nil {
			w.inventory.release([]*reservation{r}, nil)
		} else {
			w.written = append(w.written, r)
		}
	}()
	content, info, err := w.Objects.Open(ctx, r.key, blob.Span{})
	if err != nil {
		return err
	}
	defer content.Close() //nolint:errcheck // it was only read
	// An exported file has no checksum, so repacking could replace it with a damaged copy. In a bundle of its own it never moves.
	alone := strings.HasPrefix(r.key, blob.PrefixFiles)
	if w.open != nil && (alone || w.alone || w.entries.bytes+info.Size+objectOverhead > maxFileBytes || w.open.objects == maxBundleObjects) {
		w.flush()
	}
	if w.open == nil {
		w.begin(ctx)
	}
	w.open.objects++
	w.alone = alone
	return w.entries.object(r.key, info, content)
}

func (w *bundleWriter) begin(ctx context.Context) {
	if w.entries == nil {
		w.entries, _ = w.buffers.Get().(*entryWriter)
	}
	b := &bundle{id: bundleID{w.id, w.bundleCount.Add(1)}}
	w.inventory.locked(func() { w.inventory.writing[b.id] = true })
	w.open, w.entries.bytes, w.entries.err, w.entries.stream.file = b, 0, nil, w.entries.stream.file[:0]
	w.entries.stream.store = func(seal func(string) []byte, _ bool) error {
		b.parts++
		return w.put(ctx, b.id.partName(b.parts), seal(b.id.partName(b.parts)))
	}
}

// flush completes the open bundle, if there is one. That fails only if the context has ended.
func (w *bundleWriter) flush() {
	if w.open != nil && len(w.written) > 0 && w.entries.flush() == nil {
		w.end(w.open)
		w.Tracker.wakeShipper()
	}
	w.end(nil)
}

func (w *bundleWriter) end(stored *bundle) {
	if w.open != nil {
		w.inventory.release(w.written, stored)
		w.inventory.locked(func() { delete(w.inventory.writing, w.open.id) })
		w.open, w.written = nil, nil
	}
}

func (w *bundleWriter) close() {
	w.end(nil)
	if w.entries != nil {
		w.buffers.Put(w.entries)
	}
}

// postponeUploads passes the uploads of clients on to uploadPostponed, and returns the other keys. An upload can have gigabytes,
// and no restore point needs it before a message refers to it.
func (g *generation) postponeUploads(keys []string) []string {
	return slices.DeleteFunc(keys, func(key string) bool {
		if !strings.HasPrefix(key, blob.PrefixUploads) {
			return false
		}
		g.inventory.locked(func() {
			g.inventory.postponed[key] = true
			delete(g.inventory.unaccounted, idOf(key))
		})
		tasks.Signal(g.hasPostponed)
		return true
	})
}

// uploadPostponedLoop runs uploadPostponed until ctx ends, or once more after finish is closed.
func (g *generation) uploadPostponedLoop(ctx context.Context, finish <-chan struct{}) {
	for last := false; !last; {
		select {
		case <-g.hasPostponed:
		case <-finish:
			last = true
		case <-ctx.Done():
			return
		}
		g.uploadPostponed(ctx)
		select {
		case <-time.After(cutInterval): // lets small uploads share a request
		case <-finish:
		case <-ctx.Done():
		}
	}
}

func (g *generation) uploadPostponed(ctx context.Context) {
	v := g.inventory
	var taken map[string]bool
	v.locked(func() { taken, v.postponed = v.postponed, make(map[string]bool) })
	if _, err := g.upload(ctx, slices.Sorted(maps.Keys(taken)), ifAbsent); err != nil {
		v.locked(func() { maps.Copy(v.postponed, taken) })
	}
}

// retryUnreadable postpones the unreadable objects that can be read again. Reading them first keeps a bad sector in a large
// object from filling the bucket.
func (g *generation) retryUnreadable(ctx context.Context) {
	for _, key := range g.inventory.retryable() {
		content, _, err := g.Objects.Open(ctx, key, blob.Span{})
		if err == nil {
			_, err = io.Copy(io.Discard, content)
			_ = content.Close() // it was only read
		}
		if err == nil {
			g.inventory.locked(func() { g.inventory.postponed[key] = true })
			tasks.Signal(g.hasPostponed)
		}
	}
}
