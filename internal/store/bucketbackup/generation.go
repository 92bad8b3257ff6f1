package bucketbackup

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// cutInterval is the shortest time between two cuts.
	cutInterval = time.Second
	// stopStepTimeout limits the optional steps of a stop: postponed uploads, and the last check of the bucket.
	stopStepTimeout = 2 * time.Second
)

var errInterrupted = errors.New("changes were dropped because the bucket fell too far behind, or the disk failed; a new snapshot follows")

// generation writes one log. Snapshots, postponed uploads and the checks of the bucket run beside it.
type generation struct {
	*Shipper
	id  generationID
	log entryWriter
	// next is the log file that is written next, with the snapshot that it has if it ends at a restore point.
	next      logFile
	snapshots snapshots
	// whole is set if the last cut ended at a restore point.
	whole bool
	cutAt time.Time

	// cutForced asks for a cut even if nothing has changed.
	cutForced    atomic.Bool
	newest       atomic.Pointer[shippedPoint]
	bundleCount  atomic.Uint64
	hasPostponed chan struct{}
	// repacked has the bundles whose survivors the last daily snapshot has tried to move.
	repacked atomic.Pointer[map[bundleID]bool]
	// buffers has the *entryWriter values of finished uploads.
	buffers sync.Pool
}

// shippedPoint is a restore point, with the number of its snapshot's parts.
type shippedPoint struct {
	logFile
	parts uint64
}

// shipGeneration returns nil once the Shipper is stopping and has shipped everything.
func (s *Shipper) shipGeneration(ctx context.Context) error {
	snapshot, err := s.register(ctx)
	if err != nil {
		return err
	}
	ctx, end := context.WithCancelCause(ctx)
	defer end(nil)
	// Between commits, so that the first cut has no part of a commit that the snapshot lacks.
	err = s.Records.BetweenCommits(func() {
		if !s.Tracker.begin(func() { end(errInterrupted) }) {
			snapshot = 0
		}
	})
	if err != nil {
		return err
	}
	at := s.state.Position
	g := &generation{
		Shipper: s, id: at.Generation, next: logFile{generation: at.Generation, number: at.Number + 1, snapshot: snapshot},
		hasPostponed: make(chan struct{}, 1), buffers: sync.Pool{New: func() any { return new(entryWriter) }},
	}
	g.log.stream.store = func(seal func(string) []byte, last bool) error { return g.storeLogFile(ctx, seal, last) }
	if err := g.shipUntilStop(ctx, end); err != nil {
		return err
	}
	if err := g.shipRemaining(ctx); err != nil {
		return err
	}
	if err := g.checkAtStop(ctx); err != nil {
		return err
	}
	s.finalSnapshot = g.next.snapshot
	return nil
}

// shipUntilStop returns nil when the Shipper is stopping, all messages are shipped, and nothing runs in the background any more.
func (g *generation) shipUntilStop(ctx context.Context, end context.CancelCauseFunc) error {
	if err := g.shipCut(ctx); err != nil {
		return err
	}
	var background, uploading sync.WaitGroup
	defer background.Wait()
	defer uploading.Wait()
	backgroundCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	finish := make(chan struct{})
	uploading.Go(func() { g.uploadPostponedLoop(backgroundCtx, finish) })
	background.Go(func() { g.uploadMergedLoop(backgroundCtx) })
	background.Go(func() { g.checkLoop(backgroundCtx, end) })
	for {
		g.advanceSnapshot(backgroundCtx, &background)
		stopping, err := g.awaitWork(ctx)
		if err == nil && g.cutDue() {
			err = g.shipCut(ctx)
		}
		if err != nil {
			return err
		}
		if stopping {
			timer := time.AfterFunc(stopStepTimeout, cancel)
			g.retryUnreadable(backgroundCtx)
			close(finish)
			uploading.Wait()
			timer.Stop()
			return nil
		}
	}
}

func (g *generation) shipRemaining(ctx context.Context) error {
	for g.cutDue() {
		if err := g.shipCut(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (g *generation) forceCut() {
	g.cutForced.Store(true)
	g.Tracker.wakeShipper()
}

func (g *generation) cutDue() (due bool) {
	g.inventory.locked(func() { due = g.inventory.needsCut })
	return due || g.cutForced.Load() || !g.whole || g.Tracker.unshippedSince() != 0
}

// awaitWork returns when a cut or the next step of a snapshot may be due.
func (g *generation) awaitWork(ctx context.Context) (stopping bool, _ error) {
	restorable, stop := g.next.snapshot != 0, g.stopping
	if !restorable && g.snapshots.step != idle {
		stop = nil // nothing can be restored before the snapshot is stored
	}
	stopped := func() (bool, error) {
		if !restorable {
			return false, g.snapshots.err
		}
		return true, nil
	}
	select {
	case <-g.Tracker.changed:
	case err := <-g.snapshots.result:
		g.finishSnapshotStep(err)
		return false, context.Cause(ctx)
	case <-g.snapshotTimer():
	case <-stop:
		return stopped()
	case <-ctx.Done():
		return false, context.Cause(ctx)
	}
	select {
	case <-time.After(cutInterval - time.Since(g.cutAt)):
	case err := <-g.snapshots.result:
		g.finishSnapshotStep(err)
	case <-stop:
		return stopped()
	case <-ctx.Done():
	}
	return false, context.Cause(ctx)
}

// shipCut uploads the new objects, and then appends the pending changes to the log.
func (g *generation) shipCut(ctx context.Context) error {
	g.cutForced.Store(false)
	var c cut
	var complete bool
	err := g.Records.BetweenCommits(func() {
		c, complete = g.Tracker.take()
		g.next.time, g.cutAt, g.state.Commit = g.clock.Millis(), time.Now(), g.Records.LastCommit()
	})
	if err != nil {
		return err
	}
	if !complete {
		return errInterrupted
	}
	keys := slices.Sorted(maps.Keys(c.records))
	vanished, err := g.shipObjects(ctx, c, keys)
	if err != nil {
		return err
	}
	indexChanges := g.takeIndexChanges(c)
	if g.next.snapshot == 0 && g.snapshots.step != writing {
		return nil // there is no snapshot to apply the changes to, and the next one has them
	}
	g.log.write(indexChanges)
	for _, key := range keys {
		g.log.record(key, c.records[key])
	}
	g.whole = !vanished && g.next.snapshot != 0
	if err := g.log.flush(); err != nil {
		return err
	}
	if vanished {
		g.forceCut()
	}
	if g.whole {
		g.Tracker.shipped()
		g.update(func(status *Status) {
			if status.Err != nil {
				g.Logger.Info("the backup to the bucket works again")
			}
			status.LastShipped, status.Err = g.next.time, nil
		})
	}
	return nil
}

// shipObjects brings the index up to date with a cut, whose records have the given sorted keys. vanished is set if one of its
// objects has been deleted since.
func (g *generation) shipObjects(ctx context.Context, c cut, keys []string) (vanished bool, _ error) {
	g.inventory.removeDeleted(c.deleted)
	var needed []string
	refs := refScanner{now: g.next.time}
	for _, key := range keys {
		needed = refs.appendObjects(needed, key, c.records[key])
	}
	created := g.postponeUploads(slices.Sorted(maps.Keys(c.created)))
	notFound, err := g.upload(ctx, append(created, needed...), ifNew)
	g.noteLost(notFound, needed)
	return slices.ContainsFunc(notFound, g.Tracker.mayHaveDeleted), err
}

// takeIndexChanges returns the entries of the index for a cut.
func (g *generation) takeIndexChanges(c cut) (entries []byte) {
	v := g.inventory
	// The cut after a snapshot has shown the refs that moved while the snapshot was read.
	removed := g.snapshots.justStored && v.endAudit()
	g.snapshots.justStored = false
	v.locked(func() {
		dropped := v.dropEmptyBundles(g.next.number)
		g.noteCut(uint64(c.bytes+len(v.unlogged)), c.due || removed, dropped)
		v.change(g.schedule.appendTo(nil))
		entries, v.unlogged, v.needsCut = v.unlogged, nil, false
	})
	return entries
}

func (g *generation) storeLogFile(ctx context.Context, seal func(string) []byte, last bool) error {
	file := g.next
	if !last || !g.whole {
		file.snapshot = 0
	}
	g.next.number++
	// The folder comes first, or after a crash it would take its own file for a change that it lacks.
	g.state.Position = file.position()
	g.saveState()
	if err := g.put(ctx, file.name(), seal(file.name())); err != nil {
		return err
	}
	if file.isPoint() {
		g.newest.Store(&shippedPoint{file, g.schedule.parts})
	}
	return nil
}
