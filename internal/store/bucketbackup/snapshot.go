package bucketbackup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/backup"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta/boltmeta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// A snapshot is due when the log is twice as large as the metadata store, and has at least minLogBytes. So snapshots add at most
	// half to the traffic, and a restore takes time in proportion to the data. A cut counts as at least cutBytes, because fetching
	// a file takes time too.
	minLogBytes = 64 << 20
	cutBytes    = 16 << 10
	// A snapshot is also due maxSnapshotAge after a change, because deleted messages leave the bucket only with an older snapshot.
	maxSnapshotAge = 24 * time.Hour
)

// ErrFolderUnreadable marks the failures whose cause is the disk, and not the bucket.
var ErrFolderUnreadable = errors.New("the data folder cannot be read")

// schedule decides when a snapshot is due. Every cut stores it, so that restarts and restores do not postpone one.
type schedule struct {
	// logBytes is the weighted size of the log since the newest snapshot began.
	logBytes uint64
	// changedAt is the time of the first change since the last daily snapshot, or 0.
	changedAt queue.Millis
	// parts counts the files of the newest snapshot.
	parts uint64
}

func (s schedule) appendTo(to []byte) []byte {
	return appendEntry(to, setSchedule, "", s.logBytes, uint64(s.changedAt), s.parts)
}

// The steps of a snapshot. A cut follows each.
const (
	idle = iota
	// preparing uploads objects: those that the index lacks after a crash, or once a day the survivors of bundles with deleted ones.
	preparing
	prepared
	// writing stores the index and the records.
	writing
)

// snapshots is the state of a generation's current or last snapshot.
type snapshots struct {
	step int
	// result receives the result of a step that runs in the background. It is nil if there is none.
	result  chan error
	repacks bool
	// justStored is set from the success of a snapshot until the next cut.
	justStored bool
	// file belongs to the background while the step is writing.
	file snapshotFile
	// next becomes the schedule if the snapshot succeeds.
	next schedule
	// err is the failure of the last snapshot. The next attempt follows after pause, at retryAt.
	err     error
	pause   time.Duration
	retryAt time.Time
}

// noteCut accounts for a cut. changed is set if it may have deleted data, and dropped if it has dropped bundles.
func (g *generation) noteCut(bytes uint64, changed, dropped bool) {
	note := func(s *schedule, changed bool) {
		s.logBytes += max(bytes, cutBytes)
		if changed || s.changedAt != 0 {
			s.changedAt = min(cmp.Or(s.changedAt, g.next.time), g.next.time)
		}
	}
	note(&g.schedule, changed || dropped)
	// The bundles that repacking drops must not make the next snapshot due.
	note(&g.snapshots.next, changed || dropped && g.snapshots.step == writing)
}

func (g *generation) dueByAge() time.Duration {
	return g.schedule.changedAt.Add(maxSnapshotAge).Sub(g.clock.Millis())
}

func (g *generation) dueBySize(ctx context.Context) bool {
	if g.schedule.logBytes < minLogBytes {
		return false
	}
	used, err := g.Records.UsedBytes(ctx)
	return err != nil || g.schedule.logBytes >= 2*uint64(used)
}

// snapshotTimer returns a channel that receives when a snapshot becomes due without any further change, or nil.
func (g *generation) snapshotTimer() <-chan time.Time {
	switch s := &g.snapshots; {
	case s.step != idle:
	case s.err != nil:
		return time.After(time.Until(s.retryAt))
	case g.schedule.changedAt != 0:
		return time.After(g.dueByAge())
	}
	return nil
}

// advanceSnapshot starts the next step of a snapshot, if one is due. It must be called between two cuts.
func (g *generation) advanceSnapshot(ctx context.Context, background *sync.WaitGroup) {
	s := &g.snapshots
	start := func(step int, work func() error) {
		result := make(chan error, 1)
		s.step, s.result = step, result
		background.Go(func() { result <- work() })
	}
	first, aged, retry := g.next.snapshot == 0, g.schedule.changedAt != 0 && g.dueByAge() <= 0, s.err != nil
	switch {
	case s.step == prepared:
		if s.file.snapshot == g.next.number { // a failed attempt has used these names, and no restore point has followed
			g.next.number++
		}
		s.file, s.next.logBytes = snapshotFile{generation: g.id, snapshot: g.next.number}, 0
		var index []byte
		g.inventory.locked(func() { index = g.inventory.index.encode() })
		if !s.repacks && !g.needsRepacking() {
			s.repacks, s.next.changedAt = true, 0
		}
		start(writing, func() error { return g.writeSnapshot(ctx, index) })
	case s.step == idle && !time.Now().Before(s.retryAt) && (first || aged || retry || g.dueBySize(ctx)):
		repacks := aged && !first
		s.repacks, s.next = repacks, schedule{}
		start(preparing, func() error { return g.prepareSnapshot(ctx, first, repacks, retry) })
	}
}

// finishSnapshotStep takes the result of the background. After a failure, the log continues on the previous snapshot.
func (g *generation) finishSnapshotStep(err error) {
	s := &g.snapshots
	s.result = nil
	switch {
	case errors.Is(err, context.Canceled) || errors.Is(err, errInterrupted) || errors.Is(err, errFilesGone) || queue.Is(err, queue.KindCanceled):
		return // the generation has ended
	case err != nil:
		if s.err == nil {
			g.Logger.Error("a snapshot for the backup has failed; run spillway fsck", "error", err)
		}
		s.step, s.err, s.pause = idle, fmt.Errorf("%w: %w", ErrFolderUnreadable, err), min(max(2*s.pause, cutInterval), inspectInterval)
		s.retryAt = time.Now().Add(s.pause)
	case s.step == preparing:
		s.step = prepared
		if s.file.snapshot == g.next.number {
			g.cutForced.Store(true)
		}
	default:
		if !s.repacks {
			s.next.changedAt = cmp.Or(g.schedule.changedAt, g.next.time)
		}
		g.inventory.locked(func() {
			if g.inventory.unaccounted != nil {
				g.auditPending.Store(false)
			}
			if len(g.inventory.unreadable) == 0 {
				g.state.Pinned = nil
				g.pinned.Store(nil)
			}
		})
		if g.auditPending.Load() || g.state.Pinned != nil { // the next day's snapshot tries again
			s.next.changedAt = cmp.Or(s.next.changedAt, g.clock.Millis())
		}
		s.next.parts, s.justStored = s.file.part, true
		g.schedule, g.next.snapshot = s.next, s.file.snapshot
		s.step, s.err, s.pause = idle, nil, 0
		g.cutForced.Store(true)
	}
	g.update(func(status *Status) {
		status.SnapshotErr = s.err
		if g.next.snapshot == 0 && s.err != nil {
			status.Err = s.err
		}
	})
}

func (g *generation) needsRepacking() bool {
	return len(g.inventory.findBundles((*bundle).needsRepacking)) > 0
}

func (g *generation) prepareSnapshot(ctx context.Context, first, repacks, retry bool) error {
	if retry { // a damaged page must not cause the same upload again and again
		err := new(refScanner).scan(ctx, g.Records, func(page []boltmeta.Entry, _ []string) error { return g.validate(page) })
		if err != nil {
			return err
		}
	}
	if first || g.auditPending.Load() {
		g.auditPending.Store(true)
		g.inventory.beginAudit()
		if err := g.uploadListed(ctx, g.postponeUploads, ifNew); err != nil && ctx.Err() == nil {
			// The records still lead to all bodies.
			g.Logger.Warn("the objects of the data folder cannot be listed, so the backup may lack exported files; run spillway fsck", "error", err)
			g.inventory.locked(func() { g.inventory.unaccounted = nil })
		}
	}
	if !repacks || !g.needsRepacking() {
		return context.Cause(ctx)
	}
	bundles := make(map[bundleID]bool)
	for _, b := range g.inventory.findBundles((*bundle).needsRepacking) {
		bundles[b.id] = true
	}
	defer g.repacked.Store(&bundles)
	return g.uploadListed(ctx, func(keys []string) []string { return keys }, ifSurvivor)
}

// repackingError reports survivors that could not be read, and whose bundles therefore stay.
func (g *generation) repackingError() error {
	repacked := g.repacked.Load()
	if repacked == nil || len(g.inventory.findBundles(func(b *bundle) bool { return b.live > 0 && (*repacked)[b.id] })) == 0 {
		return nil
	}
	return fmt.Errorf("%w: only the backup still has some objects, and they share files with deleted ones", ErrFolderUnreadable)
}

// uploadListed passes the keys of all objects in the folder through filter to upload.
func (g *generation) uploadListed(ctx context.Context, filter func([]string) []string, needs selector) error {
	for page, err := range blob.Pages(ctx, g.Objects, "") {
		if err != nil {
			return err
		}
		if _, err := g.upload(ctx, filter(page.Keys()), needs); err != nil {
			return err
		}
	}
	return nil
}

// writeSnapshot reads the records page by page, so it needs no disk space and holds up nothing. The log has whatever changes
// meanwhile, including the removal of the refs to an object that has vanished.
func (g *generation) writeSnapshot(ctx context.Context, index []byte) error {
	file := &g.snapshots.file
	w := &entryWriter{stream: streamWriter{store: func(seal func(string) []byte, _ bool) error {
		file.part++
		return g.put(ctx, file.name(), seal(file.name()))
	}}}
	w.write(index)
	watchDeletions := func(set map[string]bool) { g.inventory.locked(func() { g.inventory.justDeleted = set }) }
	watchDeletions(make(map[string]bool))
	defer watchDeletions(nil)
	refs := refScanner{now: g.clock.Millis()}
	err := refs.scan(ctx, g.Records, func(page []boltmeta.Entry, needed []string) error {
		notFound, err := g.upload(ctx, needed, ifNew)
		g.noteLost(notFound, needed)
		for _, entry := range page {
			w.record(entry.Key, entry.Value)
		}
		watchDeletions(make(map[string]bool))
		return cmp.Or(err, w.err, g.validate(page))
	})
	if err != nil {
		return err
	}
	if refs.damaged {
		g.inventory.locked(func() { g.inventory.unaccounted = nil })
	}
	w.begin(endSnapshot, "")
	return w.flush()
}

// validate fails a snapshot that would replace the bucket's intact copy of a damaged record. A generation that has no restore point
// yet ships the record as it is, because new messages would otherwise have no protection.
func (g *generation) validate(page []boltmeta.Entry) error {
	for _, entry := range page {
		if entry.Intact() {
			continue
		}
		err := &queue.Error{Op: "read entries", Kind: queue.KindCorrupt, Message: "a record is damaged"}
		if g.newest.Load() != nil {
			return err
		}
		g.noteUnreadable(backup.MetaName, err)
	}
	return nil
}
