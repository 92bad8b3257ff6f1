package fileblob

import (
	"context"
	"errors"
	"io/fs"
	"slices"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/osfile"
)

// This file decides when the deleted entries of a pack are reclaimed. compact.go changes the pack.

const (
	// reclaimDelay runs from the first deletion in a pack. The packs of a busy queue are removed whole before it ends.
	reclaimDelay = 20 * time.Minute
	// maxPackSpan is how long a pack takes new entries once it has minBytesToSeal. A queue deletes its entries in the order of their
	// creation, so its packs are removed before reclaimDelay ends, and no live entry is moved.
	maxPackSpan    = reclaimDelay / 2
	minBytesToSeal = 2 << 20
	// startDelay applies to the packs that Open finds, whose deletions may be of any age.
	startDelay = time.Minute
	retryDelay = 3 * time.Minute
	// While packs wait, the reclaimer polls the volume, because no delay applies once that is short of space.
	firstPoll    = 5 * time.Second
	pollInterval = 15 * time.Second

	// copyRatio is the most bytes that are moved to free one byte. So a pack stays within 7/6 of its live entries.
	copyRatio      = 6
	shortCopyRatio = 32
	// minFreeToSeal is the free space for which an open pack is sealed early. It limits the number of small packs.
	minFreeToSeal = minBytesToSeal
)

// reclaimer erases deleted entries and frees their space in the background. It has no timer while no pack waits.
type reclaimer struct {
	s      *Store
	ctx    context.Context // ends at Close
	cancel context.CancelFunc

	mu    sync.Mutex // guards the fields below
	due   map[packID]time.Time
	timer *time.Timer // not nil while a run is scheduled or in progress
}

func newReclaimer(s *Store) *reclaimer {
	r := &reclaimer{s: s, due: map[packID]time.Time{}}
	r.ctx, r.cancel = context.WithCancel(context.Background())
	return r
}

// schedule makes a pack due after delay, unless it is due earlier.
func (r *reclaimer) schedule(id packID, delay time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.s.opts.ReadOnly || r.ctx.Err() != nil {
		return
	}
	due := time.Now().Add(delay)
	if old, ok := r.due[id]; !ok || due.Before(old) {
		r.due[id] = due
	}
	if r.timer == nil {
		r.timer = time.AfterFunc(firstPoll, r.run)
	}
}

func (r *reclaimer) unschedule(id packID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.due, id)
}

// stop cancels the timer, and ends a run in progress after its current step.
func (r *reclaimer) stop() {
	r.cancel()
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.timer != nil {
		r.timer.Stop()
	}
}

func (r *reclaimer) run() {
	const op = "reclaim space"
	done, err := r.s.begin(r.ctx, op, "")
	if err != nil {
		return
	}
	defer done()
	short := r.s.opts.Volume.RecentlyShort()
	for _, id := range r.duePacks(short) {
		r.unschedule(id)
		err := r.s.reclaim(r.ctx, id, short)
		if r.ctx.Err() != nil {
			return
		}
		if err == nil {
			continue
		}
		r.schedule(id, retryDelay)
		if !osfile.IsFull(err) { // a full disk has its own alert
			r.s.opts.Logger.Warn("the space of deleted objects was not reclaimed; will retry", "error", ioError(op, packName(id), err))
		}
	}
	r.rearm()
}

func (r *reclaimer) duePacks(short bool) []packID {
	r.mu.Lock()
	defer r.mu.Unlock()
	var packs []packID
	now := time.Now()
	for id, due := range r.due {
		// The wall clock counts too, because the monotonic clock stops while the machine is suspended.
		if short || !due.After(now) || !due.Round(0).After(now) {
			packs = append(packs, id)
		}
	}
	slices.Sort(packs)
	return packs
}

func (r *reclaimer) rearm() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.due) == 0 || r.ctx.Err() != nil {
		r.timer = nil
		return
	}
	wait := reclaimDelay
	if r.s.opts.Volume != nil {
		wait = pollInterval
	}
	for _, due := range r.due {
		wait = min(wait, time.Until(due))
	}
	r.timer.Reset(wait)
}

// reclaim erases the deleted entries of a pack, and frees their space where that is worth the copying. Reads and
// appends continue meanwhile. Disk errors are returned unwrapped.
func (s *Store) reclaim(ctx context.Context, id packID, short bool) error {
	leave, err := s.acquireHoldSem(ctx, "reclaim space", 1)
	if err != nil {
		return err
	}
	defer leave()
	p := s.pack(id)
	if p == nil || p.damaged {
		return nil
	}
	p.reclaimMu.Lock()
	defer p.reclaimMu.Unlock()
	f, err := s.disk.Open(p.name(), false) // not shared, so that this handle sees its own write-back errors
	if errors.Is(err, fs.ErrNotExist) && p.removed() {
		return nil
	}
	if err != nil {
		return err
	}
	c := &compaction{s: s, p: p, f: f, copyRatio: copyRatio, minFreeToSeal: minFreeToSeal}
	if short {
		c.copyRatio, c.minFreeToSeal = shortCopyRatio, 0
	}
	err = c.run(ctx)
	return errors.Join(err, f.Close(), s.removeIfEmpty(p))
}
