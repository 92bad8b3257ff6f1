package bucketbackup

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// cutInterval is the shortest time between two cuts.
	cutInterval = time.Second
	// checkInterval is how often a Shipper that writes looks for other servers' generations, and for its own marker.
	checkInterval = time.Minute
)

var errInterrupted = errors.New("changes were dropped because the bucket fell too far behind, or the disk failed; a new snapshot follows")

// generation writes one log, and its snapshots.
type generation struct {
	*Shipper
	id  generationID
	log entryWriter
	// next is the log file that is written next, with the snapshot that it has if it ends at a restore point.
	next      logFile
	snapshots snapshots
	// whole is set if the last cut ended at a restore point.
	whole     bool
	checkedAt queue.Millis
	// prune asks for old files to be deleted.
	prune chan struct{}
	// lastPart is the last file of the newest complete snapshot.
	lastPart atomic.Pointer[snapshotFile]
}

// shipGeneration returns nil once the Shipper is stopping and has shipped everything.
func (s *Shipper) shipGeneration(ctx context.Context) error {
	id, err := s.register(ctx)
	if err != nil {
		return err
	}
	var background sync.WaitGroup
	defer background.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	g := &generation{Shipper: s, id: id, next: logFile{generation: id, number: 1, time: id.began()}, prune: make(chan struct{}, 1)}
	g.log.stream.store = func(seal func(string) []byte, last bool) error { return g.storeLogFile(ctx, seal, last) }
	// Between commits, so that the first cut has no part of a commit that the snapshot lacks.
	if err := s.Records.BetweenCommits(func() { s.Tracker.begin(func() { cancel(errInterrupted) }) }); err != nil {
		return err
	}
	background.Go(func() { g.keepPruning(ctx, cancel) })
	for {
		if g.snapshots.due(s.clock.Millis()) && (g.snapshots.stored == 0 || !g.isStopping()) {
			g.startSnapshot(ctx, &background)
		}
		stopping, err := g.awaitWork(ctx)
		if err != nil {
			return err
		}
		if s.Tracker.unshippedSince() != 0 || g.snapshots.stored != g.next.snapshot {
			if err := g.shipCut(ctx); err != nil {
				return err
			}
		}
		if stopping && s.Tracker.unshippedSince() == 0 {
			return nil
		}
	}
}

func (s *Shipper) isStopping() bool {
	select {
	case <-s.stopping:
		return true
	default:
		return false
	}
}

// awaitWork returns when a cut or a snapshot may be due.
func (g *generation) awaitWork(ctx context.Context) (stopping bool, _ error) {
	stop := g.stopping
	if g.snapshots.stored == 0 {
		stop = nil // nothing can be restored before the first snapshot is stored
	}
	select {
	case <-g.Tracker.changed:
	case result := <-g.snapshots.running:
		if err := g.snapshots.finish(result); err != nil {
			return false, err
		}
	case <-g.snapshots.dueByAge(g.clock.Millis()):
	case <-stop:
		return true, nil
	case <-ctx.Done():
		return false, context.Cause(ctx)
	}
	if g.snapshots.stored != g.next.snapshot && g.next.snapshot == 0 {
		return false, nil // the first restore point is urgent
	}
	select {
	case <-time.After(min(cutInterval, g.next.time.Add(cutInterval).Sub(g.clock.Millis()))):
	case <-stop:
		return true, nil
	case <-ctx.Done():
		return false, context.Cause(ctx)
	}
	return false, nil
}

// shipCut appends the pending changes to the log.
func (g *generation) shipCut(ctx context.Context) error {
	if now := g.clock.Millis(); now.Sub(g.checkedAt).Abs() >= checkInterval {
		if err := g.checkOwnership(ctx, g.id); err != nil {
			return err
		}
		g.checkedAt = now
	}
	var c cut
	var complete bool
	err := g.Records.BetweenCommits(func() {
		c, complete = g.Tracker.take()
		g.next.time = max(g.next.time, g.clock.Millis())
	})
	if err != nil {
		return err
	}
	if !complete {
		return errInterrupted
	}
	before, vanished := g.log.bytes, false
	for _, key := range c.uploading {
		if _, err := g.shipObject(ctx, &g.log, key); err != nil {
			return err
		}
	}
	for key, exists := range c.objects {
		if !exists {
			g.log.begin(deleteObject, key)
			continue
		}
		found, err := g.shipObject(ctx, &g.log, key)
		if err != nil {
			return err
		}
		vanished = vanished || !found
	}
	for key, value := range c.records {
		g.log.record(key, value)
	}
	g.whole = !vanished && g.snapshots.stored != 0
	g.next.snapshot = g.snapshots.stored
	if err := g.log.flush(); err != nil {
		return err
	}
	if c.due { // or the cut that ends one snapshot would make the next one due
		g.snapshots.noteCut(g.log.bytes-before, c.growth)
	}
	if vanished {
		g.Tracker.requestCut()
	}
	if g.whole {
		g.Tracker.shipped()
		g.update(func(status *Status) { status.LastShipped, status.Err = g.next.time, nil })
		g.requestPrune()
	}
	return nil
}

func (g *generation) storeLogFile(ctx context.Context, seal func(string) []byte, last bool) error {
	file := g.next
	if !last || !g.whole {
		file.snapshot = 0
	}
	g.next.number++
	return g.put(ctx, file.name(), seal(file.name()))
}

// shipObject adds an object to a stream, and reports false if it has been deleted. A damaged object is left out, because it must
// not keep everything else from being shipped.
func (s *Shipper) shipObject(ctx context.Context, w *entryWriter, key string) (found bool, _ error) {
	err := w.object(ctx, s.Objects, key)
	if err != nil && !queue.Is(err, queue.KindNotFound) {
		// The bytes of a deleted object can be erased while they are read.
		if _, headErr := s.Objects.Head(ctx, key); queue.Is(headErr, queue.KindNotFound) {
			err = headErr
		}
	}
	switch {
	case w.err != nil:
		return false, w.err
	case queue.Is(err, queue.KindNotFound):
		return false, nil
	case queue.Is(err, queue.KindCorrupt):
		s.Logger.Warn("a damaged object is left out of the backup; run spillway fsck", "error", err)
		s.update(func(status *Status) { status.DamagedObjects++ })
		return true, nil
	}
	return true, err
}
