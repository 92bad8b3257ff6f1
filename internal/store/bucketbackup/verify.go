package bucketbackup

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// relistPause is how long a file must stay missing, while no other file is deleted, before VerifyHistory reports it.
const relistPause = 5 * time.Second

// Damage is a missing or damaged part of a backup, and the times that cannot be restored because of it.
type Damage struct {
	// Problem names the file.
	Problem    string
	Generation string
	// From is the first time that cannot be restored. Until is the next restore point that does not need the file, or 0.
	From, Until queue.Millis
	// missing is set if pruning could be the cause.
	missing bool
	// point is the last restore point of the last snapshot that is affected.
	point logFile
}

// Times describes the times that cannot be restored.
func (d Damage) Times() string {
	if d.Until == 0 {
		return "from " + formatTime(d.From) + " on"
	}
	return "from " + formatTime(d.From) + " until " + formatTime(d.Until)
}

// VerifyHistory checks that every restore point has all its files, and that their checksums are right. It checks all
// generations if generation is empty. It skips the objects of restored, which may be the zero value, because Restore has verified
// them. A server may ship and prune meanwhile. Errors are those of the bucket.
func VerifyHistory(ctx context.Context, bucket Bucket, generation string, restored Restored) ([]Damage, error) {
	c, err := readCatalog(ctx, bucket)
	if err != nil {
		return nil, err
	}
	v := &verifier{bucket: bucket, catalog: c, uses: make(map[bundleID]*bundleUse)}
	v.restored, _ = c.lastPoint(func(f logFile) bool { return string(f.generation) == restored.Generation && f.time == restored.Time })
	for _, point := range c.lastPerSnapshot(func(f logFile) bool { return generation == "" || string(f.generation) == generation }) {
		if !c.isPruned(point) {
			if err := v.verifyRecords(ctx, point); err != nil {
				return nil, err
			}
		}
	}
	if err := v.verifyBundles(ctx); err != nil {
		return nil, err
	}
	// Pruning takes many requests, and a listing between them looks like a damaged backup.
	for stable := false; !stable && slices.ContainsFunc(v.found, func(d Damage) bool { return d.missing }); {
		if err := backoff.Sleep(ctx, relistPause); err != nil {
			return nil, err
		}
		next, err := readCatalog(ctx, bucket)
		if err != nil {
			return nil, err
		}
		c, stable = next, next.includes(c)
		v.found = slices.DeleteFunc(v.found, func(d Damage) bool { return c.isPruned(d.point) })
	}
	return v.found, nil
}

// isPruned reports whether a restore point has been deleted. A pruned log also begins with points whose snapshots are gone,
// together with the log files that followed those snapshots.
func (c *catalog) isPruned(point logFile) bool {
	log, _ := c.logTo(point)
	return len(log) == 0 && !c.hasSnapshot(point) || len(c.filesIn(span{point.generation, point.number, point.number})) == 0
}

// includes reports whether c has every file of an earlier listing.
func (c *catalog) includes(earlier *catalog) bool {
	return isSubsequence(earlier.log, c.log) && isSubsequence(earlier.snapshots, c.snapshots)
}

func isSubsequence[T comparable](part, all []T) bool {
	for _, element := range all {
		if len(part) > 0 && part[0] == element {
			part = part[1:]
		}
	}
	return len(part) == 0
}

type verifier struct {
	*catalog
	bucket   Bucket
	restored logFile
	uses     map[bundleID]*bundleUse
	found    []Damage
}

// bundleUse says which restore points need a bundle.
type bundleUse struct {
	*bundle
	first, last logFile
	until       queue.Millis
	verified    bool
}

// add reports that a file is needed from a time on, up to a restore point.
func (v *verifier) add(failure *fileError, from queue.Millis, point logFile, until queue.Millis) {
	// The log files that were written during a snapshot also belong to the previous one.
	if n := len(v.found) - 1; n >= 0 && v.found[n].Problem == failure.Error() {
		from, v.found = v.found[n].From, v.found[:n]
	}
	v.found = append(v.found, Damage{
		Problem: failure.Error(), Generation: string(point.generation), From: from, Until: until, missing: failure.problem != "is damaged", point: point,
	})
}

// timeAfter returns the time of the restore point that follows one, or 0.
func (c *catalog) timeAfter(point logFile) queue.Millis {
	for _, f := range c.log[slices.Index(c.log, point)+1:] {
		if f.isPoint() && (f.generation == point.generation || f.time >= point.time) {
			return f.time
		}
	}
	return 0
}

// verifyRecords replays the last restore point of a snapshot, and notes which bundles its points need.
func (v *verifier) verifyRecords(ctx context.Context, point logFile) error {
	var r replay
	until, needed := v.timeAfter(point), make(map[*bundle]bool)
	r.onPoint = func(f logFile) {
		for b := range r.changed {
			if b.live > 0 && b != &r.inline {
				use := cmp.Or(v.uses[b.id], &bundleUse{bundle: b, first: f})
				v.uses[b.id], use.last, use.until, needed[b] = use, point, until, true
			} else if needed[b] {
				v.uses[b.id].until, needed[b] = f.time, false
			}
		}
		clear(r.changed)
		if f == v.restored {
			for _, b := range r.liveBundles() {
				v.uses[b.id].verified = true
			}
		}
	}
	failed, err := r.run(ctx, v.bucket, v.catalog, point)
	if failure, ok := errors.AsType[*fileError](err); ok {
		v.add(failure, v.firstTimeThatNeeds(failure, point, failed), point, until)
		return nil
	}
	if gap := v.gapAfter(point, until); gap != 0 {
		v.add(missingLogFile(position{point.generation, gap}), point.time+1, point, until)
	}
	return err
}

// firstTimeThatNeeds takes the results of a replay of point that has failed.
func (c *catalog) firstTimeThatNeeds(failure *fileError, point logFile, failed uint64) queue.Millis {
	line := c.lineTo(point.position())
	if _, missing := c.logTo(point); *failure == *missingLogFile(missing) { // its time is unknown
		if previous, ok := c.lastPoint(func(f logFile) bool { return f.number < failed && line.has(f) }); ok {
			return previous.time + 1
		}
		return missing.Generation.began()
	}
	return c.log[slices.IndexFunc(c.log, func(f logFile) bool { return f.snapshot == point.snapshot && f.number >= failed && line.has(f) })].time
}

func (v *verifier) verifyBundles(ctx context.Context) error {
	var bundles []*bundle
	for _, id := range slices.SortedFunc(maps.Keys(v.uses), bundleID.compare) {
		if !v.uses[id].verified {
			bundles = append(bundles, v.uses[id].bundle)
		}
	}
	failures, err := readBundles(ctx, v.bucket, bundles, func(_ *bundle, _ string, entries *entryReader) error {
		entries.skipObject()
		return nil
	})
	for _, b := range bundles {
		if use := v.uses[b.id]; failures[b.id] != nil {
			v.add(failures[b.id], use.first.time, use.last, use.until)
		}
	}
	return err
}
