package boltmeta

import (
	"errors"

	bolt "go.etcd.io/bbolt"

	"github.com/spillway-mq/spillway/internal/lib/osfile"
)

// The file shrinks in place, because a full disk has no room for a copy:
//
//  1. The file is reopened with the allocator that takes the lowest free page.
//  2. Ordinary commits rewrite the pages near the end of the file, which moves them to the front (rewrite.go).
//  3. The free pages at the end are dropped (pages.go), and the file is reopened with the fast allocator and truncated.

const (
	fastAllocator = bolt.FreelistMapType
	// lowestFirstAllocator takes time in proportion to the number of free pages.
	lowestFirstAllocator = bolt.FreelistArrayType
	// truncateStep limits how long one truncation blocks commits.
	truncateStep = 32 << 20
	// Pages are moved if the free ones exceed the slack plus this fraction of the used ones.
	moveDivisor, shortMoveDivisor = 8, 256
	// All pages are repacked if that saves the slack plus this fraction of the result.
	repackDivisor = 5
)

// shrink returns unused space to the file system, if there is enough to be worth the writes.
func (r *reclaimer) shrink(short bool) error {
	slack, divisor := r.store.opts.Slack, int64(moveDivisor)
	if short {
		slack, divisor = shortSlack, shortMoveDivisor
	}
	released := r.released.Load()
	u, err := r.measure(slack)
	if err == nil && (u.interrupted || u.free > slack+u.used/divisor) {
		u, err = r.compact(slack, movePages, movePages)
	}
	// Partly empty pages, or gaps that are too small for any node, remain. A repack that cannot remove them is not
	// repeated until the records have changed.
	changed := released - r.releasedAtRepack + max(0, u.used-r.usedAtRepack)
	if err == nil && u.wasted() > slack+u.packed/repackDivisor && changed > u.used/16 {
		u, err = r.compact(slack, repackPages, movePages, movePages)
		if err == nil {
			r.releasedAtRepack, r.usedAtRepack = released, u.used
		}
	}
	if err := errors.Join(err, r.truncate()); err != nil {
		return err
	}
	r.returned = released
	if !short {
		r.returned -= u.used + u.free // the thresholds of a short volume may still find something
	}
	return nil
}

// compact makes passes over the file, and measures the result. A second move is cheap. It catches the large nodes, and the
// free list itself, for which the first found no gap.
func (r *reclaimer) compact(slack int64, passes ...rewriteMode) (usage, error) {
	var err error
	for i := 0; i < len(passes) && err == nil; i++ {
		err = r.reopenWith(lowestFirstAllocator)
		if err == nil {
			err = r.rewrite(passes[i])
		}
	}
	if err := errors.Join(err, r.reopenWith(fastAllocator), r.truncate()); err != nil {
		return usage{}, err
	}
	return r.measure(slack)
}

// reopenWith drops the free pages at the end of the file, and reopens it. Reads wait meanwhile, for a time that depends
// on the number of free pages, but not on the records.
func (r *reclaimer) reopenWith(allocator bolt.FreelistType) error {
	s := r.store
	return r.step(func(b *batch, file *pageFile) error {
		list, err := s.commitFreeList(b, file)
		if err != nil {
			return err
		}
		s.dropMappedPages() // closing would do this while reads wait
		s.dbMu.Lock()
		defer s.dbMu.Unlock()
		err = errors.Join(list.dropTrailing(file, file.pageSize), closeWithin(s.db, s.opts.LockTimeout), checkInPlace(s.path, s.file))
		if err != nil {
			return s.adopt(nil, translate("shrink file", s.path, err)) // the next commit or probe reopens the file
		}
		return s.adopt(openWithAllocator(s.path, s.opts.LockTimeout, allocator))
	})
}

// truncate cuts off what follows the last page, except for the headroom and the space that the WAL relies on.
func (r *reclaimer) truncate() (err error) {
	s := r.store
	for more := osfile.CanMapPastEnd; more && err == nil; {
		err = r.step(func(b *batch, file *pageFile) error {
			info, err := file.Stat()
			if err != nil {
				return err
			}
			keep := b.tx.Size() + headroom(b.tx.Size()) + growthStep
			if s.marked {
				keep = max(keep, b.tx.Size()+2*reserveBytes)
			}
			size := max(keep, info.Size()-truncateStep)
			more = size > keep
			if size >= info.Size() {
				return nil
			}
			s.allocatedTo = min(s.allocatedTo, size)
			return file.Truncate(size)
		})
	}
	return err
}
