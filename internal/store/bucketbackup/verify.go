package bucketbackup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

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
}

// Times describes the times that cannot be restored.
func (d Damage) Times() string {
	if d.Until == 0 {
		return "from " + formatTime(d.From) + " on"
	}
	return "from " + formatTime(d.From) + " until " + formatTime(d.Until)
}

// VerifyHistory checks that every restore point has all its files, and that their checksums are right. It checks all
// generations if generation is empty. It skips the files of restored, which may be the zero value, because Restore has verified
// them. A server may ship and prune meanwhile. Errors are those of the bucket.
func VerifyHistory(ctx context.Context, bucket Bucket, generation string, restored Restored) ([]Damage, error) {
	c, err := readCatalog(ctx, bucket)
	if err != nil {
		return nil, err
	}
	verified, _ := c.lastPoint(func(f logFile) bool { return string(f.generation) == restored.Generation && f.time == restored.Time })
	v := &verifier{bucket: bucket, generation: generationID(generation), failures: make(map[string]*fileError)}
	if err := v.readFiles(ctx, c, verified); err != nil {
		return nil, err
	}
	// Pruning takes many requests, and a listing between them looks like a damaged backup.
	found := v.findDamage(c)
	for slices.ContainsFunc(found, func(d Damage) bool { return d.missing }) {
		if err := backoff.Sleep(ctx, relistPause); err != nil {
			return nil, err
		}
		next, err := readCatalog(ctx, bucket)
		if err != nil {
			return nil, err
		}
		again := v.findDamage(next)
		if next.includes(c) && slices.EqualFunc(found, again, func(a, b Damage) bool { return a.Problem == b.Problem }) {
			return again, nil
		}
		c, found = next, again
	}
	return found, nil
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
	bucket Bucket
	// generation is empty if all generations are checked.
	generation generationID

	mu sync.Mutex // guards failures while files are read
	// failures has the log files that could not be read, and such snapshots under the name of their first part.
	failures map[string]*fileError
}

// record notes a *fileError, and returns any other error.
func (v *verifier) record(name string, err error) error {
	failure, ok := errors.AsType[*fileError](err)
	if !ok {
		return err
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	v.failures[name] = failure
	return nil
}

// readFiles reads the log, and the snapshots of its restore points. Any other snapshot may be incomplete, and is never restored.
func (v *verifier) readFiles(ctx context.Context, c *catalog, verified logFile) error {
	var points []logFile // one for each snapshot
	reads, readCtx := errgroup.WithContext(ctx)
	reads.SetLimit(readAheadFiles)
	for _, f := range c.log {
		if readCtx.Err() != nil || v.generation != "" && f.generation != v.generation {
			continue
		}
		if f.snapshot != 0 && f.firstPart() != verified.firstPart() && (len(points) == 0 || f.firstPart() != points[len(points)-1].firstPart()) {
			points = append(points, f)
		}
		if f.generation != verified.generation || f.number < verified.snapshot || f.number > verified.number {
			reads.Go(func() error {
				_, err := readFile(readCtx, v.bucket, f.name())
				return v.record(f.name(), err)
			})
		}
	}
	if err := reads.Wait(); err != nil {
		return err
	}
	for _, point := range points {
		// Only the entries show whether the last parts of a snapshot are missing.
		if c.hasSnapshot(point) {
			if err := v.record(point.firstPart().name(), applyStream(ctx, v.bucket, c.partNames(point), true, skipEntry)); err != nil {
				return err
			}
		}
	}
	return ctx.Err()
}

// skipEntry reads the rest of an entry without applying it.
func skipEntry(kind byte, key string, entries *entryReader) error {
	switch kind {
	case setRecord:
		entries.field()
	case createObject:
		_, content := entries.object(key)
		_, _ = io.Copy(io.Discard, content) // entries keeps the error
		entries.objectCounts()
	case deleteRecord, deleteObject:
	default:
		return errMalformed
	}
	return entries.err
}

func (v *verifier) findDamage(c *catalog) (found []Damage) {
	for rest := c.log; len(rest) > 0; {
		id := rest[0].generation
		end := slices.IndexFunc(rest, func(f logFile) bool { return f.generation != id })
		if end < 0 {
			end = len(rest)
		}
		if v.generation == "" || id == v.generation {
			found = append(found, v.findDamageInGeneration(c, rest[:end])...)
		}
		rest = rest[end:]
	}
	return found
}

func (v *verifier) findDamageInGeneration(c *catalog, log []logFile) (found []Damage) {
	// A pruned log begins with points whose snapshots are gone, together with the log files that followed those snapshots.
	points := slices.DeleteFunc(slices.Clone(log), func(f logFile) bool {
		return f.snapshot == 0 || f.snapshot < log[0].number && !c.hasSnapshot(f)
	})
	if len(points) == 0 {
		return nil
	}
	id, earliest := log[0].generation, points[0].time
	if points[0].snapshot == 1 { // nothing has been pruned, so earlier points may be among the missing files
		earliest = id.began()
	}
	// add reports damage that lasts until the first point whose snapshot is later than the log file number last.
	add := func(failure *fileError, suffix string, from queue.Millis, last uint64) {
		d := Damage{Problem: failure.Error() + suffix, Generation: string(id), From: max(from, earliest), missing: failure.problem != "is damaged"}
		if i := slices.IndexFunc(c.log, func(f logFile) bool {
			return f.snapshot != 0 && (f.generation == id && f.snapshot > last || f.generation > id && f.time > log[len(log)-1].time)
		}); i >= 0 {
			d.Until = c.log[i].time
		}
		found = append(found, d)
	}
	for i, point := range points {
		if i > 0 && point.snapshot == points[i-1].snapshot {
			continue
		}
		if name := point.firstPart().name(); !c.hasSnapshot(point) {
			add(&fileError{name, "is missing"}, "", point.time, point.snapshot)
		} else if failure := v.failures[name]; failure != nil {
			add(failure, "", point.time, point.snapshot)
		}
	}
	// previous is the last intact file. Consecutive files that are missing or damaged are reported together.
	previous := logFile{number: points[0].snapshot - 1}
	var first *fileError
	for i, f := range log {
		if f.number <= previous.number {
			continue
		}
		failure, last := v.failures[f.name()], f.number-1
		if first == nil && f.number > previous.number+1 {
			first = missingLogFile(id, previous.number+1)
		} else if first == nil {
			first = failure
		}
		if failure != nil && i < len(log)-1 {
			continue
		}
		if failure != nil {
			last = f.number
		}
		if first != nil {
			var suffix string
			if more := last - previous.number - 1; more > 0 {
				suffix = fmt.Sprintf(" (missing or damaged files that follow it: %d)", more)
			}
			from := previous.time + 1 // the time of a missing file is unknown
			if j := slices.IndexFunc(log, func(f logFile) bool { return f.name() == first.name }); j >= 0 {
				from = log[j].time
			}
			add(first, suffix, from, last)
		}
		previous, first = f, nil
	}
	return found
}
