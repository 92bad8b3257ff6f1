package bucketbackup

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Selection chooses a restore point. The zero value chooses the newest.
type Selection struct {
	// Time, unless 0, chooses the newest restore point at or before it.
	Time queue.Millis
	// Generation is needed only if two servers have shipped at the same time.
	Generation string
}

// Restored describes the result of Restore.
type Restored struct {
	// Time is when the server had the restored state. LastShipped is the time of the backup's newest restore point.
	Time, LastShipped queue.Millis
	Generation        string
}

// DamageError is the cause of a restore that has failed because a file is missing or damaged.
type DamageError struct {
	// Problem names the file.
	Problem string
	// LastRestorable is the newest restore point that does not need the file, or 0.
	LastRestorable queue.Millis
	// Generation is that of LastRestorable, if the time alone does not select it.
	Generation string
}

func (e *DamageError) Error() string {
	if e.LastRestorable == 0 {
		return e.Problem + ", and no earlier time can be restored"
	}
	return e.Problem + "; " + suggest("last", Selection{e.LastRestorable, e.Generation})
}

// suggest names a restore point, and the flags that select it.
func suggest(which string, s Selection) string {
	text := fmt.Sprintf("the %s time that can be restored is %s: use --time %[2]s", which, formatTime(s.Time))
	if s.Generation != "" {
		text += " --generation " + s.Generation
	}
	return text
}

// Restore writes the parts of a data folder into dir, which must exist and be empty. It syncs only the file StateName, with which
// a server on the folder continues the backup. After an error, dir has partial data and must be discarded.
//
// Errors: NotFound if there is no such restore point; Conflict if two servers were shipping at its time; Corrupt with a
// *DamageError; those of the bucket and the disk.
func Restore(ctx context.Context, bucket Bucket, want Selection, dir string) (Restored, error) {
	c, err := readCatalog(ctx, bucket)
	if err != nil {
		return Restored{}, err
	}
	point, err := c.choose(want)
	if conflict, ok := errors.AsType[*conflictError](err); ok {
		return Restored{}, restoreError(queue.KindConflict, fmt.Sprintf("%v: use %s or %s",
			conflict, c.describeGeneration(ctx, bucket, conflict.first), c.describeGeneration(ctx, bucket, conflict.second)))
	}
	if err != nil {
		return Restored{}, err
	}
	into, err := newFolder(dir)
	if err != nil {
		return Restored{}, err
	}
	if err := errors.Join(c.replay(ctx, bucket, point, into), into.close()); err != nil {
		return Restored{}, err
	}
	// The files after the point are not read, but a missing one may have been the point that was asked for.
	if gap := c.gapAfter(point, want.Time); gap != 0 {
		return Restored{}, c.explain(missingLogFile(point.generation, gap), point, gap)
	}
	newest, _ := c.lastPoint(func(logFile) bool { return true })
	owned := ownership{dir: dir}
	return Restored{Time: point.time, LastShipped: newest.time, Generation: string(point.generation)}, owned.set(c.generations)
}

func (c *catalog) choose(want Selection) (logFile, error) {
	inGeneration := func(f logFile) bool { return want.Generation == "" || string(f.generation) == want.Generation }
	point, found := c.lastPoint(func(f logFile) bool { return inGeneration(f) && (want.Time == 0 || f.time <= want.Time) })
	// The log begins before the oldest time that can be restored, with points whose snapshots have been pruned.
	first := slices.IndexFunc(c.log, func(f logFile) bool { return f.snapshot != 0 && inGeneration(f) && c.hasSnapshot(f) })
	switch {
	case !found && first < 0 && want.Generation != "":
		return point, restoreError(queue.KindNotFound, fmt.Sprintf("--generation: the backup has no generation %q that can be restored", want.Generation))
	case !found && first < 0:
		return point, restoreError(queue.KindNotFound, "the bucket has no backup that can be restored under this prefix; use the URL that the server had as --backup-to")
	case first >= 0 && want.Time != 0 && want.Time < c.log[first].time:
		return point, restoreError(queue.KindNotFound, suggest("earliest", Selection{c.log[first].time, want.Generation}))
	}
	rival, overlaps := c.lastPoint(func(f logFile) bool {
		return f.generation != point.generation && f.time > point.generation.began() && f.time <= point.time
	})
	if overlaps && want.Generation == "" {
		return point, &conflictError{min(point.generation, rival.generation), max(point.generation, rival.generation)}
	}
	return point, nil
}

func restoreError(kind queue.Kind, message string) error {
	return &queue.Error{Op: "restore", Kind: kind, Message: message}
}

// replay applies the snapshot and the log of a restore point.
func (c *catalog) replay(ctx context.Context, bucket Bucket, point logFile, into *folder) error {
	if err := applyStream(ctx, bucket, c.partNames(point), true, into.apply); err != nil {
		return c.explain(err, point, point.snapshot)
	}
	var files []logFile
	var names []string
	for _, f := range c.log {
		if f.generation == point.generation && f.number == point.snapshot+uint64(len(files)) && f.number <= point.number {
			files, names = append(files, f), append(names, f.name())
		}
	}
	// The files before a gap are read first, so that the time that the error names is known to be good.
	err := applyStream(ctx, bucket, names, false, into.apply)
	failed := point.snapshot + uint64(len(files))
	damaged, isDamage := errors.AsType[*fileError](err)
	switch {
	case failed <= point.number && (err == nil || isDamage && damaged.problem == errMalformed.Error()):
		err = missingLogFile(point.generation, failed)
	case isDamage:
		failed = files[slices.Index(names, damaged.name)].number
	}
	return c.explain(err, point, failed)
}

// gapAfter returns the number of the first missing log file after a point that may be as old as until, or 0.
func (c *catalog) gapAfter(point logFile, until queue.Millis) uint64 {
	previous := point
	for _, f := range c.log[slices.Index(c.log, point)+1:] {
		if f.generation != point.generation || until != 0 && previous.time >= until {
			break
		}
		if f.number != previous.number+1 {
			return previous.number + 1
		}
		previous = f
	}
	return 0
}

func missingLogFile(generation generationID, number uint64) *fileError {
	return &fileError{fmt.Sprintf("%s%s/log/%012d-*", dataPrefix, generation, number), "is missing"}
}

// explain adds the last time that can be restored to a *fileError. failed is the first log file that cannot be applied.
func (c *catalog) explain(err error, point logFile, failed uint64) error {
	damaged, ok := errors.AsType[*fileError](err)
	if !ok {
		return err
	}
	last, _ := c.lastPoint(func(f logFile) bool {
		if f.generation == point.generation {
			return f.number < failed && c.hasSnapshot(f)
		}
		return f.time <= point.generation.began() && c.hasSnapshot(f)
	})
	cause := &DamageError{Problem: damaged.Error(), LastRestorable: last.time}
	if byTime, err := c.choose(Selection{Time: last.time}); err != nil || byTime != last || last.generation != point.generation {
		cause.Generation = string(last.generation)
	}
	return &queue.Error{Op: "restore", Kind: queue.KindCorrupt, Message: "the backup is damaged", Err: cause}
}

func applyStream(ctx context.Context, bucket Bucket, names []string, isSnapshot bool, apply func(byte, string, *entryReader) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	entries := &entryReader{stream: bufio.NewReaderSize(newStreamReader(ctx, bucket, names), chunkBytes)}
	ended := false
	for {
		kind, key, ok := entries.next()
		if !ok {
			break
		}
		ended = kind == endSnapshot
		if !ended {
			entries.fail(apply(kind, key, entries))
		}
	}
	if isSnapshot && !ended {
		entries.fail(errMalformed)
	}
	err := cmp.Or(ctx.Err(), entries.err) // a canceled reader ends early
	if errors.Is(err, errMalformed) {
		return &fileError{names[len(names)-1], errMalformed.Error()}
	}
	return err
}
