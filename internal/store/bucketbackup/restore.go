package bucketbackup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Selection chooses a restore point. The zero value chooses the newest.
type Selection struct {
	// Time, unless 0, chooses the newest restore point at or before it.
	Time queue.Millis
	// Generation is needed only if the backup has forked.
	Generation string
}

// RestoreOptions configure a restore. The zero value restores the newest state, and fails unless that is whole.
type RestoreOptions struct {
	Selection
	// Drill creates a folder that never ships to the place of this backup.
	Drill bool
	// OnMissing, unless nil, lets the restore succeed although bodies are missing. It gets the name of each missing file and object.
	// If the folder continues the backup, later restores do not fail for those objects.
	OnMissing func(name string)
	// Progress, unless nil, gets the numbers of downloaded and of needed files. total grows once, when the records have shown which objects exist.
	Progress func(done, total int)
}

// Restored describes the result of Restore.
type Restored struct {
	// Time is when the server had the restored state. LastShipped is the time of the backup's newest restore point.
	Time, LastShipped queue.Millis
	Generation        string
}

// ErrNoBackup is the cause of a restore's error if the bucket could be listed, and has no restore point.
var ErrNoBackup = errors.New("use the URL that the server had as --backup-to")

// Restore writes the parts of a data folder into dir, which must exist and be empty. It does not sync them. Call FinishRestore
// afterwards. After an error, dir has partial data and must be discarded.
//
// Errors: NotFound if there is no such restore point; Conflict if the backup had forked at its time; Corrupt with a
// *DamageError; those of the bucket and the disk.
func Restore(ctx context.Context, bucket Bucket, o RestoreOptions, dir string) (Restored, error) {
	c, err := readCatalog(ctx, bucket)
	if err != nil {
		return Restored{}, err
	}
	branches, err := c.choose(o.Selection)
	if err != nil {
		return Restored{}, err
	}
	if len(branches) > 1 {
		return Restored{}, c.forkError(ctx, bucket, branches)
	}
	point := branches[0]
	x, missing, err := c.download(ctx, &progressBucket{Bucket: bucket, report: o.Progress}, point, o.Time, dir)
	if err == nil {
		err = missing.findMissing(ctx, dir, x, point.time)
	}
	if err != nil {
		return Restored{}, err
	}
	names := missing.names()
	if len(names) > 0 && o.OnMissing == nil {
		last, err := missing.lastWholePoint(ctx, bucket, c, point)
		if err != nil {
			return Restored{}, fmt.Errorf("the backup is damaged: %s; search for an earlier time: %w", missing.problem(), err)
		}
		return Restored{}, c.damageError(&DamageError{Problem: missing.problem(), OnlyBodies: true}, last)
	}
	for _, name := range names {
		o.OnMissing(name)
	}
	x.acceptLoss(slices.Collect(maps.Keys(missing.objects)))
	restored := Restored{Time: point.time, Generation: string(point.generation)}
	for _, tip := range c.tips(anyFile) {
		restored.LastShipped = max(restored.LastShipped, tip.time)
	}
	if o.Drill {
		return restored, (&state{Drill: new(placeOf(bucket))}).save(dir)
	}
	return restored, c.saveRestoredState(dir, point, x, len(names) == 0)
}

// choose returns the selected restore point of each branch, and at least one.
func (c *catalog) choose(want Selection) ([]logFile, error) {
	var line logSet
	if id := generationID(want.Generation); slices.ContainsFunc(c.logOf(id), logFile.isPoint) {
		line = c.lineTo(position{id, endOfLog})
	}
	onBranch := func(f logFile) bool { return want.Generation == "" || line.has(f) }
	points := c.tips(onBranch)
	if want.Time != 0 {
		points = c.pointsAt(want.Time, onBranch)
	}
	// The log begins before the oldest time that can be restored, with points whose snapshots have been pruned.
	first := slices.IndexFunc(c.log, func(f logFile) bool { return f.isPoint() && onBranch(f) && c.hasSnapshot(f) })
	switch {
	case first >= 0 && want.Time != 0 && want.Time < c.log[first].time && !slices.ContainsFunc(points, c.hasSnapshot):
		return nil, restoreError(queue.KindNotFound, suggest("earliest", Selection{c.log[first].time, want.Generation}))
	case len(points) > 0:
		return points, nil
	case want.Generation != "":
		return nil, restoreError(queue.KindNotFound, fmt.Sprintf("--generation: the backup has no generation %q that can be restored", want.Generation))
	case slices.ContainsFunc(c.log, logFile.isPoint):
		return nil, restoreError(queue.KindNotFound, "the backup has no state at or before that time")
	}
	return nil, &queue.Error{Op: "restore", Kind: queue.KindNotFound, Message: "the bucket has no backup that can be restored under this prefix", Err: ErrNoBackup}
}

func restoreError(kind queue.Kind, message string) error {
	return &queue.Error{Op: "restore", Kind: kind, Message: message}
}

func (c *catalog) forkError(ctx context.Context, bucket Bucket, branches []logFile) error {
	choices := make([]string, len(branches))
	for i, tip := range branches {
		choices[i] = c.describeGeneration(ctx, bucket, tip.generation)
	}
	return restoreError(queue.KindConflict, "two servers have shipped to this place, and each lacks changes of the other: use "+strings.Join(choices, " or "))
}

// download writes the records first, and then only the objects that remain. It returns the index of the objects that it has written.
func (c *catalog) download(
	ctx context.Context, bucket *progressBucket, point logFile, wanted queue.Millis, dir string,
) (_ *index, missing missingBodies, err error) {
	into, err := newFolder(dir)
	if err != nil {
		return nil, missing, err
	}
	defer func() { err = errors.Join(err, into.close()) }()
	bucket.expect(uint64(len(c.partNames(point))) + point.number - point.snapshot + 1)
	r := &replay{into: into}
	if failed, err := r.run(ctx, bucket, c, point); err != nil {
		return nil, missing, c.explain(err, point, failed)
	}
	// The files after the point are not read, but a missing one may have been the point that was asked for.
	if gap := c.gapAfter(point, wanted); gap != 0 {
		return nil, missing, c.explain(missingLogFile(position{point.generation, gap}), point, gap)
	}
	bundles := r.liveBundles()
	var files uint64
	for _, b := range bundles {
		files += b.parts
	}
	bucket.expect(files)
	missing.bundles, err = readBundles(ctx, bucket, bundles, func(b *bundle, key string, entries *entryReader) error {
		if r.objects[idOf(key)] != b {
			entries.skipObject()
			return nil
		}
		return into.apply(createObject, key, entries)
	})
	for id, b := range r.objects {
		if missing.bundles[b.id] != nil {
			r.remove(id)
		}
	}
	return r.index, missing, err
}

// saveRestoredState lets a server on the folder continue the backup from point.
func (c *catalog) saveRestoredState(dir string, point logFile, x *index, whole bool) error {
	s, j := state{Position: point.position()}, journal{dir: dir}
	for _, tip := range c.tips(anyFile) {
		if tip != point {
			s.Replaces = append(s.Replaces, tip.position())
		}
	}
	if err := j.rewrite(x.encode()); err != nil {
		return err
	}
	if _, hasIndex := c.parents[point.generation]; hasIndex && whole {
		s.Checkpoint = checkpoint{Snapshot: point.snapshot, JournalBytes: j.size}
	}
	return s.save(dir)
}

// progressBucket counts the downloaded files.
type progressBucket struct {
	Bucket
	report func(done, total int)

	mu          sync.Mutex // guards the following, and serializes the calls of report
	done, total int
}

func (b *progressBucket) expect(files uint64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.total += int(files)
	if b.report != nil {
		b.report(b.done, b.total)
	}
}

func (b *progressBucket) Get(ctx context.Context, name string) ([]byte, error) {
	data, err := b.Bucket.Get(ctx, name)
	if err == nil && b.report != nil {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.done++
		b.report(b.done, b.total)
	}
	return data, err
}
