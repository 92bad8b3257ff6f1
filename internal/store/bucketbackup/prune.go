package bucketbackup

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// prune deletes what no restore point within the history needs. The backup must have no other branch.
func (g *generation) prune(ctx context.Context, c *catalog) error {
	g.inventory.adopt(c)
	g.Tracker.requestCut()
	horizon := g.clock.Millis().Add(-g.History)
	points := c.retainedPoints(horizon)
	kept := c.keptSpans(points, g.id, horizon)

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
	limit := c.lastSharedNumber(points, g.id)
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

// retainedPoints returns, as lastPerSnapshot does, the state at the horizon, all later ones, and always the newest.
func (c *catalog) retainedPoints(horizon queue.Millis) []logFile {
	oldest, _ := c.lastPoint(func(f logFile) bool { return f.time <= horizon })
	tips := c.tips(anyFile)
	return c.lastPerSnapshot(func(f logFile) bool { return f.time > horizon || f == oldest || slices.Contains(tips, f) })
}

// keptSpans returns the numbers of the log files and snapshots to keep in each generation.
func (c *catalog) keptSpans(points []logFile, own generationID, horizon queue.Millis) map[generationID]span {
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
		if id == own || id > own && id.began() > horizon || len(log) > 0 && log[len(log)-1].time > horizon {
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
