package bucketbackup

import (
	"cmp"
	"context"
	"slices"
	"strconv"
	"strings"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// catalog has the files of a backup, each kind in the order of writing within its generation.
type catalog struct {
	generations []generationID
	log         []logFile
	snapshots   []snapshotFile
}

// readCatalog lists a backup. It ignores files that a Shipper has not written.
func readCatalog(ctx context.Context, bucket Bucket) (*catalog, error) {
	generations, err := listGenerations(ctx, bucket)
	if err != nil {
		return nil, err
	}
	names, err := bucket.List(ctx, dataPrefix)
	if err != nil {
		return nil, err
	}
	c := &catalog{generations: generations}
	for _, name := range slices.Sorted(slices.Values(names)) {
		c.add(name)
	}
	return c, nil
}

func (c *catalog) add(name string) {
	path := strings.Split(name, "/")
	if len(path) != 4 {
		return
	}
	var fields [3]int64
	for i, text := range strings.SplitN(path[3], "-", len(fields)) {
		fields[i], _ = strconv.ParseInt(text, 10, 64) // a wrong name fails both comparisons below
	}
	id := generationID(path[1])
	if f := (logFile{id, uint64(fields[0]), queue.Millis(fields[1]), uint64(fields[2])}); f.name() == name {
		c.log = append(c.log, f)
	} else if f := (snapshotFile{id, uint64(fields[0]), uint64(fields[1])}); f.name() == name {
		c.snapshots = append(c.snapshots, f)
	}
}

// lastPoint returns the newest of the restore points that accept selects.
func (c *catalog) lastPoint(accept func(logFile) bool) (last logFile, found bool) {
	for _, f := range c.log {
		later := cmp.Or(cmp.Compare(f.time, last.time), cmp.Compare(f.generation, last.generation), cmp.Compare(f.number, last.number)) > 0
		if f.snapshot != 0 && later && accept(f) {
			last, found = f, true
		}
	}
	return last, found
}

// hasSnapshot reports whether any part of a restore point's snapshot exists.
func (c *catalog) hasSnapshot(point logFile) bool {
	return len(c.partsOf(point)) > 0
}

// partsOf returns the files of a restore point's snapshot.
func (c *catalog) partsOf(point logFile) []snapshotFile {
	search := func(snapshot uint64) int {
		i, _ := slices.BinarySearchFunc(c.snapshots, snapshot, func(f snapshotFile, snapshot uint64) int {
			return cmp.Or(cmp.Compare(f.generation, point.generation), cmp.Compare(f.snapshot, snapshot))
		})
		return i
	}
	return c.snapshots[search(point.snapshot):search(point.snapshot+1)]
}

// partNames returns the names that the parts of a restore point's snapshot must have, so that reading a missing one fails. If
// the last ones are missing, the stream lacks its end.
func (c *catalog) partNames(point logFile) []string {
	names := make([]string, max(len(c.partsOf(point)), 1))
	for i := range names {
		names[i] = snapshotFile{point.generation, point.snapshot, uint64(i + 1)}.name()
	}
	return names
}
