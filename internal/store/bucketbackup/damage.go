package bucketbackup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"sort"

	"github.com/spillway-mq/spillway/internal/lib/backup"
	"github.com/spillway-mq/spillway/internal/store/meta/boltmeta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file finds out what a restore lacks, and which earlier restore point does not lack it.

// DamageError is the cause of a restore that has failed because a file is missing or damaged, or because bodies are missing.
type DamageError struct {
	// Problem names the file or an object.
	Problem string
	// LastRestorable is the newest restore point that does not have the problem, or 0.
	LastRestorable queue.Millis
	// Generation is that of LastRestorable, if the time alone does not select it.
	Generation string
	// OnlyBodies is set if RestoreOptions.OnMissing would restore everything else.
	OnlyBodies bool
}

func (e *DamageError) Error() string {
	text := e.Problem + ", and no earlier time can be restored"
	if e.LastRestorable != 0 {
		text = e.Problem + "; " + suggest("last", Selection{e.LastRestorable, e.Generation})
	}
	if e.OnlyBodies {
		text += "; to restore everything else and list what is missing, use --allow-missing"
	}
	return text
}

// suggest names a restore point, and the flags that select it.
func suggest(which string, s Selection) string {
	text := fmt.Sprintf("the %s time that can be restored is %s: use --time %[2]s", which, formatTime(s.Time))
	if s.Generation != "" {
		text += " --generation " + s.Generation
	}
	return text
}

// damageError completes cause with the last restore point that does not have its problem, which may be the zero value.
func (c *catalog) damageError(cause *DamageError, last logFile) error {
	cause.LastRestorable = last.time
	if byTime, err := c.choose(Selection{Time: last.time}); err != nil || len(byTime) > 1 || byTime[0] != last {
		cause.Generation = string(last.generation)
	}
	return &queue.Error{Op: "restore", Kind: queue.KindCorrupt, Message: "the backup is damaged", Err: cause}
}

// predecessors selects the restore points that lead to point, and those that were replaced before that line began.
func (c *catalog) predecessors(point logFile) func(logFile) bool {
	line, covered := c.lineTo(point.position()), c.covered(point.position())
	root := point.generation
	for id, number := range line {
		if number > 0 {
			root = min(root, id)
		}
	}
	return func(f logFile) bool {
		return (line.has(f) || f.generation < root && covered.has(f)) && c.hasSnapshot(f)
	}
}

// explain adds the last time that can be restored to a *fileError. failed is the first log file that cannot be applied.
func (c *catalog) explain(err error, point logFile, failed uint64) error {
	damaged, ok := errors.AsType[*fileError](err)
	if !ok {
		return err
	}
	line, precedes := c.lineTo(point.position()), c.predecessors(point)
	last, _ := c.lastPoint(func(f logFile) bool { return (f.number < failed || !line.has(f)) && precedes(f) })
	return c.damageError(&DamageError{Problem: damaged.Error()}, last)
}

// gapAfter returns the number of the first missing log file after a point that may be as old as until, or 0.
func (c *catalog) gapAfter(point logFile, until queue.Millis) uint64 {
	previous := point
	for _, f := range c.filesIn(span{point.generation, point.number + 1, endOfLog}) {
		if until != 0 && previous.time >= until {
			break
		}
		if f.number != previous.number+1 {
			return previous.number + 1
		}
		previous = f
	}
	return 0
}

// missingBodies is what a restored folder lacks.
type missingBodies struct {
	bundles map[bundleID]*fileError
	// objects has those that messages need, and records the entries of the metadata store that were shipped damaged.
	objects, records map[string]bool
}

// findMissing compares the records of a restored folder with the index of the objects that it has.
func (m *missingBodies) findMissing(ctx context.Context, dir string, x *index, at queue.Millis) error {
	records, err := boltmeta.Open(filepath.Join(dir, backup.MetaName), boltmeta.Options{ReadOnly: true})
	if err != nil {
		return err
	}
	m.objects, m.records = make(map[string]bool), make(map[string]bool)
	err = (&refScanner{now: at}).scan(ctx, records, func(page []boltmeta.Entry, needed []string) error {
		for _, key := range needed {
			if x.objects[idOf(key)] == nil {
				m.objects[key] = true
			}
		}
		for _, entry := range page {
			if !entry.Intact() {
				m.records[entry.Key] = true
			}
		}
		return nil
	})
	return errors.Join(err, records.Close())
}

// names lists the files of the bucket, the objects and the records.
func (m *missingBodies) names() (names []string) {
	for _, id := range slices.SortedFunc(maps.Keys(m.bundles), bundleID.compare) {
		names = append(names, m.bundles[id].name)
	}
	names = append(names, slices.Sorted(maps.Keys(m.objects))...)
	for _, entryKey := range slices.Sorted(maps.Keys(m.records)) {
		key, _ := boltmeta.RecordKeyOf(entryKey)
		names = append(names, fmt.Sprintf("the record %q", key.PK+" "+key.SK))
	}
	return names
}

func (m *missingBodies) problem() string {
	if len(m.bundles) > 0 {
		return "it lacks message bodies, because " + m.bundles[slices.MinFunc(slices.Collect(maps.Keys(m.bundles)), bundleID.compare)].Error()
	}
	return fmt.Sprintf("it lacks message bodies or records that were unreadable in the server's folder (%d, such as %s)", len(m.names()), m.names()[0])
}

// lastWholePoint returns the last predecessor of a restore point that lacks nothing of m, or the zero value. It reads the records of a
// few snapshots, and assumes that the damage has lasted since it began.
func (m *missingBodies) lastWholePoint(ctx context.Context, bucket Bucket, c *catalog, point logFile) (last logFile, err error) {
	points := c.lastPerSnapshot(c.predecessors(point))
	_ = sort.Search(len(points), func(i int) bool {
		if err != nil {
			return true
		}
		var whole logFile
		whole, err = m.lastWholeInSnapshot(ctx, bucket, c, points[i])
		if whole.isPoint() {
			last = whole
		}
		return !whole.isPoint()
	})
	return last, err
}

func (m *missingBodies) lastWholeInSnapshot(ctx context.Context, bucket Bucket, c *catalog, point logFile) (whole logFile, _ error) {
	var r replay
	refs, needed, damaged := refScanner{}, make(map[objectID]bool), false
	r.onRecord = func(key string, value []byte) {
		damaged = damaged || m.records[key] && !boltmeta.Entry{Key: key, Value: value}.Intact()
		for _, object := range refs.appendObjects(nil, key, value) {
			if m.objects[object] {
				needed[idOf(object)] = true
			}
		}
	}
	r.onPoint = func(f logFile) {
		for id := range m.bundles {
			if b := r.bundles[id]; b != nil && b.live > 0 {
				return
			}
		}
		for id := range needed {
			if r.objects[id] == nil {
				return
			}
		}
		if !damaged {
			whole = f
		}
	}
	if _, err := r.run(ctx, bucket, c, point); !errors.As(err, new(*fileError)) {
		return whole, err
	}
	return whole, nil
}
