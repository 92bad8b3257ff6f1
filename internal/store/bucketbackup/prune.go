package bucketbackup

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// pruneInterval is the shortest time between two searches for old files, each of which lists the whole backup.
const pruneInterval = time.Hour

func (g *generation) requestPrune() {
	select {
	case g.prune <- struct{}{}:
	default:
	}
}

// keepPruning deletes old files after restore points, and for as long as time alone can make further files old. It
// ends the generation if it finds that files of the newest restore point are missing.
func (g *generation) keepPruning(ctx context.Context, end context.CancelCauseFunc) {
	for again := false; ; {
		if !again {
			select {
			case <-g.prune:
			case <-ctx.Done():
				return
			}
		}
		more, err := g.pruneOnce(ctx)
		if errors.Is(err, errFilesGone) {
			end(err)
		}
		if ctx.Err() != nil {
			return
		}
		g.update(func(status *Status) { status.CleanupErr = err })
		if err != nil {
			g.Logger.Warn("old files of the backup could not be deleted", "error", err)
		}
		again = more || err != nil
		if backoff.Sleep(ctx, pruneInterval) != nil {
			return
		}
	}
}

// pruneOnce deletes what no restore point within the history needs. more is set if an older snapshot than the newest remains.
func (g *generation) pruneOnce(ctx context.Context) (more bool, _ error) {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	c, err := readCatalog(ctx, g.Bucket)
	if err != nil {
		return false, err
	}
	horizon := g.clock.Millis().Add(-g.History)
	// This point is the state at the horizon. It is the zero value while the backup is younger.
	oldest, _ := c.lastPoint(func(f logFile) bool { return f.time <= horizon && g.owned.has(f.generation) })
	newest, _ := c.lastPoint(func(f logFile) bool { return f.generation == g.id })
	if newest.snapshot != 0 && !g.hasFilesOf(c, newest) {
		return false, errFilesGone
	}
	obsolete := g.obsoleteGenerations(c, oldest, horizon)
	isOld := func(id generationID, number uint64) bool {
		return slices.Contains(obsolete, id) || id == oldest.generation && number < oldest.snapshot
	}
	var names, markers []string
	for _, f := range c.log {
		if isOld(f.generation, f.number) {
			names = append(names, f.name())
		}
	}
	for _, f := range c.snapshots {
		if isOld(f.generation, f.snapshot) {
			names = append(names, f.name())
		} else if g.owned.has(f.generation) && (f.generation != g.id || f.snapshot < newest.snapshot) {
			more = true
		}
	}
	for _, id := range obsolete {
		markers = append(markers, id.marker())
	}
	// The markers go last, because the folder forgets a generation that has none.
	for _, batch := range [][]string{names, markers} {
		if len(batch) > 0 {
			if err := g.Bucket.Delete(ctx, batch...); err != nil {
				return false, err
			}
		}
	}
	return more, nil
}

// hasFilesOf reports whether a listing has every file that a restore point needs.
func (g *generation) hasFilesOf(c *catalog, point logFile) bool {
	var logFiles uint64
	for _, f := range c.log {
		if f.generation == point.generation && f.number >= point.snapshot && f.number <= point.number {
			logFiles++
		}
	}
	last := g.lastPart.Load()
	hasSnapshot := last.snapshot != point.snapshot || uint64(len(c.partsOf(point))) == last.part // a newer one replaces it
	return hasSnapshot && logFiles == point.number-point.snapshot+1
}

// obsoleteGenerations returns the earlier generations of the folder that have nothing to restore within the history.
func (g *generation) obsoleteGenerations(c *catalog, oldest logFile, horizon queue.Millis) []generationID {
	needed := map[generationID]bool{g.id: true, oldest.generation: true}
	for _, f := range c.log {
		// This also protects a server that still runs on the folder from which this one was copied or restored.
		needed[f.generation] = needed[f.generation] || f.snapshot != 0 && f.time > horizon
	}
	return slices.DeleteFunc(slices.Clone(c.generations), func(id generationID) bool { return needed[id] || !g.owned.has(id) })
}
