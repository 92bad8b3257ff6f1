package bucketbackup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/backup"
	"github.com/spillway-mq/spillway/internal/lib/stall"
	"github.com/spillway-mq/spillway/internal/store/meta/boltmeta"
)

// This file decides whether a folder may continue a backup, and begins its generation.

// The reasons not to use a bucket.
var (
	// ErrForeignBackup means that the bucket has a backup to which the folder is not related.
	ErrForeignBackup = errors.New("the bucket has the backup of another data folder, so nothing is shipped: restore that backup, or use another prefix")
	// ErrOutdated means that the backup has continued beyond the folder's state.
	ErrOutdated = errors.New("the backup has newer changes than this data folder")
	// ErrDrill means that the folder was restored for a drill, and that the bucket may be where it came from.
	ErrDrill = errors.New("this data folder was restored for a drill, so it ships nothing to that place")
)

// CheckBucket returns one of the errors above if a server should not ship the folder dir to the bucket, or the error of a request.
// The bucket must respond to the first request within timeout, and make progress within ten times that, unless it is 0.
// It changes nothing, and dir need not exist.
func CheckBucket(ctx context.Context, bucket Bucket, dir string, timeout time.Duration) (err error) {
	s, err := loadState(dir)
	if err != nil {
		return err
	}
	if timeout > 0 {
		var end func(*error)
		ctx, end = stall.Watch(ctx, 10*timeout)
		defer end(&err)
	}
	found, err := s.compare(ctx, bucket, timeout, false)
	commit, ok := boltmeta.LastCommitOf(filepath.Join(dir, backup.MetaName))
	if ok && commit < s.Commit && found.refusal == nil && (err != nil || found.latest != "") {
		return fmt.Errorf("%w, whose %s is an older copy or has lost commits", ErrOutdated, backup.MetaName)
	}
	return cmp.Or(err, found.refusal)
}

// IsDrillOf reports whether the folder dir was restored for a drill from a place of the bucket's name. It makes no request.
func IsDrillOf(bucket Bucket, dir string) bool {
	s, _ := loadState(dir) // CheckBucket reports the error
	return s.isDrillOf(bucket)
}

func (s *state) isDrillOf(bucket Bucket) bool {
	return s.Drill != nil && *s.Drill != "" && *s.Drill == placeOf(bucket)
}

// comparison is how a folder relates to a backup.
type comparison struct {
	latest generationID
	// catalog is nil if a few requests have shown that the folder is at the end of the backup.
	catalog *catalog
	// known and unknown are the tips that the folder has seen, and the others.
	known, unknown []logFile
	refusal        error
}

func (s *state) compare(ctx context.Context, bucket Bucket, timeout time.Duration, listAll bool) (found comparison, _ error) {
	if s.isDrillOf(bucket) {
		return comparison{refusal: ErrDrill}, nil
	}
	first := ctx
	if timeout > 0 {
		var cancel context.CancelFunc
		first, cancel = context.WithTimeout(ctx, timeout)
		defer cancel()
	}
	l, err := readLineage(first, bucket)
	if err != nil {
		return found, err
	}
	found.latest = l.latest()
	// Listing a long history takes minutes, during which new messages would have no protection.
	if !listAll && found.latest != "" && found.latest == s.Position.Generation {
		if atEnd, err := logEndsAt(ctx, bucket, s.Position); atEnd || err != nil {
			return found, err
		}
	}
	c, err := readCatalog(ctx, bucket)
	if err != nil {
		return found, err
	}
	return s.compareWith(c), nil
}

func (s *state) compareWith(c *catalog) comparison {
	own := []position{s.Position, s.Parent, s.OtherPrefix}
	for _, id := range s.firstVersion {
		own = append(own, position{id, endOfLog})
	}
	found, seen := comparison{latest: c.latest(), catalog: c}, c.covered(slices.Concat(own, s.Replaces)...)
	for _, tip := range c.tips(anyFile) {
		found.latest = max(found.latest, tip.generation)
		if seen.has(tip) {
			found.known = append(found.known, tip)
		} else {
			found.unknown = append(found.unknown, tip)
		}
	}
	switch {
	case len(found.unknown) == 0, slices.ContainsFunc(found.known, c.covered(own...).has): // a branch of an existing fork may continue
	case slices.ContainsFunc(c.generations(), func(id generationID) bool { return seen[id] > 0 }):
		found.refusal = fmt.Errorf("%w, up to %s", ErrOutdated, formatTime(found.unknown[len(found.unknown)-1].time))
	case s.Drill != nil:
		found.refusal = ErrDrill
	default:
		found.refusal = ErrForeignBackup
	}
	return found
}

// logEndsAt reports whether a generation has a restore point at or shortly before a position, and no file after it.
// It lists only the blocks of 100 file numbers around that position.
func logEndsAt(ctx context.Context, bucket Bucket, p position) (ends bool, _ error) {
	for _, block := range slices.Compact([]uint64{(max(p.Number, 1) - 1) / 100, (p.Number + 1) / 100}) {
		c, err := listData(ctx, bucket, fmt.Sprintf("%s%010d", p.Generation.logPrefix(), block))
		if err != nil || len(c.filesIn(span{p.Generation, p.Number + 1, endOfLog})) > 0 {
			return false, err
		}
		ends = ends || slices.ContainsFunc(c.log, logFile.isPoint)
	}
	return ends, nil
}

// register begins a generation at s.state.Position. It returns the snapshot on which its log can continue, or 0.
//
// An outdated folder forks the backup here. Its server has started while the bucket was unreachable, and may have new messages.
func (s *Shipper) register(ctx context.Context) (snapshot uint64, _ error) {
	var found comparison
	// Nothing is shipped meanwhile, so a listing that hangs must end soon. One that is only slow gets more time with each timeout.
	limit := requestTimeout
	err := s.retry(ctx, func(ctx context.Context) (err error) {
		ctx, end := stall.Watch(ctx, limit)
		found, err = s.state.compare(ctx, s.Bucket, 0, s.TakeOver || len(s.state.Replaces) > 0)
		end(&err)
		if errors.Is(err, stall.ErrTimeout) {
			limit = min(2*limit, listTimeout)
		}
		return err
	})
	if err != nil || errors.Is(found.refusal, ErrDrill) || errors.Is(found.refusal, ErrForeignBackup) && !s.TakeOver {
		return 0, cmp.Or(err, found.refusal)
	}
	parent := position{cmp.Or(s.state.Position.Generation, noParent), s.state.Position.Number}
	id := newGenerationID(max(s.clock.Millis(), found.latest.began()+1, parent.Generation.began()+1), s.IDs)
	next := state{Position: position{id, parent.Number}, Parent: parent, OtherPrefix: s.state.OtherPrefix, Pinned: s.state.Pinned, Drill: s.state.Drill}
	if next.Pinned == nil && s.inventory.journal.size == 0 {
		next.Pinned = new(next.Position)
	}
	var markers []string
	snapshot = s.state.Checkpoint.Snapshot
	if c := found.catalog; c != nil {
		if c.markers[parent.Generation] == nil {
			next.OtherPrefix = s.state.Position
		}
		replaced := slices.Clone(found.known)
		if s.TakeOver {
			replaced = append(replaced, found.unknown...)
		}
		for _, tip := range slices.DeleteFunc(replaced, c.covered(parent).has) {
			s.Logger.Info("this folder replaces a state of the backup, which is deleted when it leaves the history",
				"generation", tip.generation, "time", formatTime(tip.time))
			markers = append(markers, markerName(id, linkReplaces, tip.position()))
		}
		point := logFile{generation: parent.Generation, number: parent.Number, snapshot: snapshot}
		if s.inventory.removeMissing(s.inventory.liveBundles(), c) || snapshot != 0 && !c.hasRecordsOf(point, s.schedule.parts) {
			snapshot = 0
		}
	}
	// The markers come first. After a crash they have no effect, because their generation has no restore point.
	for _, name := range append(markers, markerName(id, linkFrom, parent)) {
		if err := s.put(ctx, name, encodeOrigin(s.Dir)); err != nil {
			return 0, err
		}
	}
	s.state, s.TakeOver = next, false
	s.pinned.Store(next.Pinned)
	if s.saveState() {
		_ = os.Remove(filepath.Join(s.Dir, firstStateName)) // it is ignored from now on
	}
	s.inventory.restartAt(parent.Number + 1)
	return snapshot, nil
}

// saveState does not stop the backup if it fails, because a failing disk needs its backup most.
func (s *Shipper) saveState() bool {
	err := s.state.save(s.Dir)
	if err != nil && !s.stateUnsaved {
		s.Logger.Warn("the folder's position in the backup cannot be saved; if that lasts, the next start needs --backup-take-over", "error", err)
	}
	s.stateUnsaved = err != nil
	return err == nil
}
