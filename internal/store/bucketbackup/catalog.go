package bucketbackup

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sort"
	"strconv"
	"strings"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// catalog has the files of a backup. Logs and snapshots are sorted by generation and number, so descendants come later.
type catalog struct {
	lineage
	log       []logFile
	snapshots []snapshotFile
	// bundles has the numbers of each bundle's parts.
	bundles map[bundleID][]uint64
}

// readCatalog lists a backup. It ignores files that a Shipper has not written.
func readCatalog(ctx context.Context, bucket Bucket) (*catalog, error) {
	c, err := listData(ctx, bucket, dataPrefix)
	if err != nil {
		return nil, err
	}
	// Markers are written before their files, so this order finds those of a generation that has just begun.
	if c.lineage, err = readLineage(ctx, bucket); err != nil {
		return nil, err
	}
	c.linkFirstVersion()
	return c, nil
}

// listData returns a catalog of the files below a prefix, without a lineage.
func listData(ctx context.Context, bucket Bucket, prefix string) (*catalog, error) {
	names, err := listFiles(ctx, bucket, prefix)
	c := &catalog{bundles: make(map[bundleID][]uint64)}
	for _, name := range slices.Sorted(slices.Values(names)) {
		c.add(name)
	}
	return c, err
}

func (c *catalog) add(name string) {
	path := strings.Split(name, "/")
	if len(path) != 4 {
		return
	}
	var fields [3]uint64
	for i, text := range strings.SplitN(path[3], "-", len(fields)) {
		fields[i], _ = strconv.ParseUint(text, 10, 63) // a wrong name fails all comparisons below
	}
	id := generationID(path[1])
	if f := (logFile{id, fields[0], queue.Millis(fields[1]), fields[2]}); f.name() == name && f.snapshot <= f.number && id != "" {
		c.log = append(c.log, f)
	} else if f := (snapshotFile{id, fields[0], fields[1]}); f.name() == name {
		c.snapshots = append(c.snapshots, f)
	} else if b := (bundleID{id, fields[0]}); b.partName(fields[1]) == name {
		c.bundles[b] = append(c.bundles[b], fields[1])
	}
}

// linkFirstVersion adds the links that markers of the first version lack: such a generation replaces what was shipped before it began.
func (c *catalog) linkFirstVersion() {
	all := c.generations()
	for i, id := range all {
		if len(c.links[id]) > 0 {
			continue
		}
		for _, earlier := range all[:i] {
			log := c.logOf(earlier)
			if n := sort.Search(len(log), func(i int) bool { return log[i].time > id.began() }); n > 0 {
				c.links[id] = append(c.links[id], log[n-1].position())
			}
		}
	}
}

// filesIn returns those log files of a span that exist.
func (c *catalog) filesIn(s span) []logFile {
	after := func(number uint64) int {
		return sort.Search(len(c.log), func(i int) bool {
			return cmp.Or(cmp.Compare(c.log[i].generation, s.generation), cmp.Compare(c.log[i].number, number)) > 0
		})
	}
	return c.log[after(s.first-1):after(max(s.first-1, s.last))]
}

// endOfLog is above the number of every file.
const endOfLog = 1 << 63

func (c *catalog) logOf(id generationID) []logFile { return c.filesIn(span{id, 1, endOfLog}) }

// logTo returns the log files of a restore point up to the first one that is missing. missing is the zero value if none is.
func (c *catalog) logTo(point logFile) (files []logFile, missing position) {
	for _, s := range c.spansOf(point) {
		next := s.first
		for _, f := range c.filesIn(s) {
			if f.number == next {
				files, next = append(files, f), next+1
			}
		}
		if next <= s.last {
			return files, position{s.generation, next}
		}
	}
	return files, position{}
}

func anyFile(logFile) bool { return true }

// lastPoint returns the last of the restore points that accept selects.
func (c *catalog) lastPoint(accept func(logFile) bool) (last logFile, found bool) {
	for _, f := range slices.Backward(c.log) {
		if f.isPoint() && accept(f) {
			return f, true
		}
	}
	return logFile{}, false
}

// tips returns those of the restore points that accept selects which no other of them descends from or replaces. More than one
// means that the backup has forked.
func (c *catalog) tips(accept func(logFile) bool) []logFile {
	last := make(map[generationID]logFile)
	for _, f := range c.log {
		if f.isPoint() && accept(f) {
			last[f.generation] = f
		}
	}
	var tips []logFile
	var links []position
	for _, id := range slices.Sorted(maps.Keys(last)) {
		tips, links = append(tips, last[id]), append(links, c.links[id]...)
	}
	return slices.DeleteFunc(tips, c.covered(links...).has)
}

// pointsAt returns the state of each branch at a time, among the restore points that accept selects.
func (c *catalog) pointsAt(at queue.Millis, accept func(logFile) bool) []logFile {
	points := c.tips(func(f logFile) bool { return f.time <= at && accept(f) })
	for i := range points {
		// A run whose clock was behind must not hide the earlier states that are closer to the time.
		line := c.lineTo(points[i].position())
		for _, f := range slices.Backward(c.log) {
			if f.isPoint() && f.time > points[i].time && f.time <= at && line.has(f) && c.hasSnapshot(f) {
				points[i] = f
			}
		}
	}
	return points
}

// lastPerSnapshot returns the fewest restore points whose replay passes all those that accept selects: the last one of each snapshot
// on each branch.
func (c *catalog) lastPerSnapshot(accept func(logFile) bool) (points []logFile) {
	passed := make(map[snapshotFile]uint64) // by generation and snapshot, the last number
	for _, f := range slices.Backward(c.log) {
		if !f.isPoint() || f.number <= passed[snapshotFile{f.generation, f.snapshot, 0}] || !accept(f) {
			continue
		}
		points = append(points, f)
		for _, s := range c.spansOf(f) {
			key := snapshotFile{s.generation, f.snapshot, 0}
			passed[key] = max(passed[key], s.last)
		}
	}
	slices.Reverse(points)
	return points
}

// hasSnapshot reports whether any part of a restore point's snapshot exists.
func (c *catalog) hasSnapshot(point logFile) bool { return len(c.partsOf(point)) > 0 }

// partsOf returns the files of a restore point's snapshot.
func (c *catalog) partsOf(point logFile) []snapshotFile {
	id := c.spansOf(point)[0].generation
	search := func(snapshot uint64) int {
		i, _ := slices.BinarySearchFunc(c.snapshots, snapshot, func(f snapshotFile, snapshot uint64) int {
			return cmp.Or(cmp.Compare(f.generation, id), cmp.Compare(f.snapshot, snapshot))
		})
		return i
	}
	return c.snapshots[search(point.snapshot):search(point.snapshot+1)]
}

// partNames returns the names that the parts of a restore point's snapshot must have, so that reading a missing one fails. If
// the last ones are missing, the stream lacks its end.
func (c *catalog) partNames(point logFile) []string {
	id, names := c.spansOf(point)[0].generation, make([]string, max(len(c.partsOf(point)), 1))
	for i := range names {
		names[i] = snapshotFile{id, point.snapshot, uint64(i + 1)}.name()
	}
	return names
}

// hasRecordsOf reports whether the log of a restore point exists, and its snapshot with the given number of parts.
func (c *catalog) hasRecordsOf(point logFile, parts uint64) bool {
	_, missing := c.logTo(point)
	return missing == position{} && uint64(len(c.partsOf(point))) == parts
}
