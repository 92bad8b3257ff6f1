package bucketbackup

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// prune deletes what no restore point within the history needs. The backup must have no other branch.
func (g *generation) prune(ctx context.Context, c *catalog) error {
	now := g.clock.Millis()
	horizon := now.Add(-g.History)
	inHistory := c.history(horizon, now)
	ends := slices.Concat(c.pointsAt(horizon, anyFile), c.tips(anyFile))
	points := c.lastPerSnapshot(func(f logFile) bool { return inHistory(f) || slices.Contains(ends, f) })
	limit := c.lastSharedNumber(points, g.id)
	if pinned := g.pinned.Load(); pinned == nil {
		g.inventory.adopt(c)
		g.Tracker.wakeShipper()
	} else if point, ok := c.lastPoint(c.covered(*pinned).has); ok {
		points = append(points, point) // its bundles stay because they are not adopted
	}
	kept := c.keptSpans(points, g.id, horizon, inHistory)

	var records, objects, markers []string
	for _, f := range c.log {
		if s := kept[f.generation]; f.number < s.first || f.number > s.last {
			records = append(records, f.name())
		}
	}
	for _, f := range c.snapshots {
		if s := kept[f.generation]; f.snapshot < s.first || f.snapshot > s.last {
			records = append(records, f.name())
		}
	}
	bundles := g.inventory.findBundles(func(b *bundle) bool { return b.droppedAt != 0 && b.droppedAt <= limit })
	for _, b := range bundles {
		objects = append(objects, b.names()...)
	}
	// Without the links between two generations, both would look like the newest.
	linked := make(map[generationID]bool)
	for _, id := range c.generations() {
		linked[id] = kept[id] != span{} || slices.ContainsFunc(c.links[id], func(p position) bool { return linked[p.Generation] })
		if !linked[id] {
			markers = append(markers, c.markers[id]...)
		}
	}
	// In this order, no restore point that remains after a failure lacks its objects or its links.
	for _, names := range [][]string{records, objects, markers} {
		if len(names) > 0 {
			if err := deleteFiles(ctx, g.Bucket, names); err != nil {
				return err
			}
		}
	}
	g.inventory.forget(bundles)
	return nil
}

// history selects the log files after the horizon. A time in the future does not count if a descendant has passed the horizon.
func (c *catalog) history(horizon, now queue.Millis) func(logFile) bool {
	passed, _ := c.lastPoint(func(f logFile) bool { return f.time <= horizon })
	older := c.covered(passed.position())
	return func(f logFile) bool { return f.time > horizon && (f.time <= now || !older.has(f)) }
}

// keptSpans returns the numbers of the log files and snapshots to keep in each generation.
func (c *catalog) keptSpans(points []logFile, own generationID, horizon queue.Millis, inHistory func(logFile) bool) map[generationID]span {
	kept := make(map[generationID]span)
	for _, point := range points {
		for _, s := range c.spansOf(point) {
			if other, ok := kept[s.generation]; ok {
				s.first, s.last = min(s.first, other.first), max(s.last, other.last)
			}
			kept[s.generation] = s
		}
	}
	// A generation that may still be running needs the files that are no part of a restore point yet.
	for _, id := range c.generations() {
		log := c.logOf(id)
		if id == own || id > own && id.began() > horizon || len(log) > 0 && inHistory(log[len(log)-1]) {
			kept[id] = span{id, kept[id].first, endOfLog}
		}
	}
	return kept
}

// lastSharedNumber returns the highest number of a log file that leads to the generation own and to all kept restore points.
// None of them needs a bundle that was dropped by then.
func (c *catalog) lastSharedNumber(points []logFile, own generationID) uint64 {
	if len(points) == 0 {
		return 0
	}
	line, last := c.lineTo(position{own, endOfLog}), uint64(endOfLog)
	for _, point := range points {
		var shared uint64
		for _, p := range c.ancestry(point.position()) {
			shared = max(shared, min(p.Number, line[p.Generation]))
		}
		last = min(last, shared, point.snapshot)
	}
	return last
}
