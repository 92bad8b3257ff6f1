package cursors

import (
	"context"
	"iter"
	"maps"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file reads the shared leaves of a subscription that tracks keys, and moves their messages on to chains. Sort fills them.
//
// Invariant: a shared leaf has only admitted messages, and their keys have no earlier message in the first record. So they can be claimed
// and settled like messages without a key, and only scans of first records have to count them.
//
// Pitfall: a message moves from the first record to a shared leaf, and from there to a chain. Read them in that order.

const (
	// leavesPerLookup is about how many shared leaves a query returns for one read unit, and leavesPerSearch is the page size if that misses.
	leavesPerLookup, leavesPerSearch = 3, 64
	// MaxScannedLeaves is how many shared leaves a claim reads to scan the first record. With more, it leaves that record to sorts.
	MaxScannedLeaves = 24
	// SharedTime is how long a message stays in a shared leaf although others wait for it. Until then, sorts keep asking whether it has ended.
	SharedTime = 30 * time.Second
)

// MayHaveSharedLeaves reports whether a cursor may have shared leaves. l is that of its first record.
func MayHaveSharedLeaves(sub *record.Subscription, l record.Leaves) bool {
	return sub.TracksKeys() && l.Distributed()
}

// IsShared reports whether a record is a shared leaf. The other leaves without a chain are from before the subscription tracked keys.
func IsShared(sub *record.Subscription, cur *record.Cursor) bool {
	return sub.TracksKeys() && cur.Leaf != "" && cur.Chain() == "" && cur.Leaves.Distribution.At >= sub.ChainsFrom
}

// SharedLeaves describes the shared leaves of a cursor. While the first record's Leaves are unchanged, they can only lose messages.
type SharedLeaves struct {
	// Leaves are those with unfinished messages, and Keys has the keys of those messages.
	Leaves []*record.Cursor
	Keys   map[queue.Offset]logview.KeyHash
	// inShards is set if the cursor's shards have any leaf at all.
	inShards bool
}

// ReadSharedLeaves makes no store call unless MayHaveSharedLeaves applies to the first record.
func (s *Store) ReadSharedLeaves(ctx context.Context, sub *record.Subscription, v *logview.View, first *record.Cursor) (d SharedLeaves, _ error) {
	if !MayHaveSharedLeaves(sub, first.Leaves) {
		return d, nil
	}
	var unfinished []record.OffsetRange
	for leaf, err := range meta.Records[*record.Cursor](ctx, first.Leaves.In(s.Meta), record.OffsetLeaves(sub.ID, first.Segment, first.Leaves.End)) {
		if err != nil {
			return d, err
		}
		d.inShards = d.inShards || leaf.Shard() != ""
		if IsShared(sub, leaf) && leaf.Due(sub) != 0 {
			d.Leaves, unfinished = append(d.Leaves, leaf), append(unfinished, UnfinishedIn(leaf)...)
		}
	}
	d.Keys = make(map[queue.Offset]logview.KeyHash, rangeset.Len(unfinished))
	if first.Leaves.Sharded() { // sorts have been at work
		s.loadKeys(ctx, sub, v, rangeset.Union(append(UnfinishedIn(first), unfinished...)))
	}
	sc := NewScanner(v, v.Now, Budget{})
	sc.Urgent = true
	return d, sc.EachKey(ctx, rangeset.Union(unfinished), d.addKeys)
}

// HasLeftShards reports whether the first record, after which the leaves were read, refers to shards that no longer have any.
func (d *SharedLeaves) HasLeftShards(first *record.Cursor, now queue.Millis) bool {
	return first.Leaves.Sharded() && first.Leaves.End != 0 && !d.inShards && DistributionOf(first, now) == 0
}

func (d *SharedLeaves) addKeys(from queue.Offset, keys []logview.KeyHash) {
	for i, key := range keys {
		d.Keys[from+queue.Offset(i)] = key
	}
}

// admittedAt returns when the last message of a shared leaf took its key's place. Messages that were running already did so before their move.
func admittedAt(leaf *record.Cursor) queue.Millis {
	at, delivered := leaf.Leaves.Distribution.At, queue.Millis(0)
	for _, claim := range leaf.Claims {
		delivered = max(delivered, claim.FirstDelivered)
	}
	if delivered == 0 || CountDistributed(leaf) > 0 {
		return at
	}
	return min(at, delivered)
}

// LastAdmitted returns when the last of all messages took its key's place.
func (d *SharedLeaves) LastAdmitted() (at queue.Millis) {
	for _, leaf := range d.Leaves {
		at = max(at, admittedAt(leaf))
	}
	return at
}

// isOlder reports whether the messages of a shared leaf have reached an age, and have all been delivered.
func isOlder(leaf *record.Cursor, now queue.Millis, age time.Duration) bool {
	return now.Sub(admittedAt(leaf)).Abs() >= age && CountDistributed(leaf) == 0
}

// HasSlowJobs reports whether most messages have been running for MaxActiveTime.
func (d *SharedLeaves) HasSlowJobs(now queue.Millis) bool {
	slow := 0
	for _, leaf := range d.Leaves {
		if isOlder(leaf, now, MaxActiveTime) {
			slow += rangeset.Len(UnfinishedIn(leaf))
		}
	}
	return slow > 0 && 3*slow >= 2*len(d.Keys)
}

// StuckChains returns the chains of the keys that will probably keep their places for long. A few slow jobs among fast ones get more time,
// because sorts continue for the others anyway.
func (d *SharedLeaves) StuckChains(now queue.Millis) map[record.Chain]bool {
	allSlow := d.HasSlowJobs(now)
	stuck := make(map[record.Chain]bool)
	for _, leaf := range d.Leaves {
		if allSlow || isOlder(leaf, now, SharedTime) {
			for chain := range d.chainsOf(leaf) {
				stuck[chain] = true
			}
		}
	}
	return stuck
}

// chainsOf returns the unfinished messages of a leaf by the chain that they belong to.
func (d *SharedLeaves) chainsOf(leaf *record.Cursor) map[record.Chain][]record.OffsetRange {
	chains := make(map[record.Chain][]record.OffsetRange)
	for _, r := range UnfinishedIn(leaf) {
		for off := r.Lo; off < r.Hi; off++ {
			chain := ChainOf(d.Keys[off], off)
			chains[chain] = rangeset.Append(chains[chain], record.OffsetRange{Lo: off, Hi: off + 1})
		}
	}
	return chains
}

// SharedLeavesUpTo iterates over the leaves without a chain that start at or below an offset, the nearest first. Shared leaves can overlap, so
// any of them may have the message there.
func (s *Store) SharedLeavesUpTo(ctx context.Context, g LeafSearch, off queue.Offset, leaves record.Leaves) iter.Seq2[*record.Cursor, error] {
	q := record.LeafOf(g.Subscription.ID, g.Segment.ID, "", off)
	q.Limit = leavesPerSearch
	return meta.Records[*record.Cursor](ctx, leaves.In(s.Meta), q)
}

// holders returns the leaves that have messages of each chain's key.
func (d *SharedLeaves) holders() map[record.Chain][]*record.Cursor {
	holders := make(map[record.Chain][]*record.Cursor)
	for _, leaf := range d.Leaves {
		for chain := range d.chainsOf(leaf) {
			holders[chain] = append(holders[chain], leaf)
		}
	}
	return holders
}

// beginChains prepares for a split of the first record that moves keys to chains. It moves their messages out of the shared leaves first, and
// removes the keys for which that fails.
func (s *Store) beginChains(ctx context.Context, sub *record.Subscription, v *logview.View, first *record.Cursor, keys map[record.Chain][]record.OffsetRange) error {
	d, err := s.ReadSharedLeaves(ctx, sub, v, first)
	if err != nil {
		return err
	}
	for _, leaf := range d.Leaves {
		chains := d.chainsOf(leaf)
		maps.DeleteFunc(chains, func(chain record.Chain, _ []record.OffsetRange) bool { return keys[chain] == nil })
		for chain := range d.chainsOf(s.moveToChains(ctx, sub, leaf, chains)) {
			delete(keys, chain)
		}
	}
	return nil
}

// ChainStragglers moves up to limit old shared leaves to chains, because every scan of the first record reads them. Those with running jobs
// move only while there are many leaves. Failures are ignored, because a later claim does the same work.
func (s *Store) ChainStragglers(ctx context.Context, sub *record.Subscription, d *SharedLeaves, limit int) {
	now, crowded := s.Clock.Millis(), len(d.Leaves) > MaxScannedLeaves/2
	old := slices.DeleteFunc(slices.Clone(d.Leaves), func(leaf *record.Cursor) bool {
		if holdsFirstDelivery(leaf) {
			return !crowded || !isOlder(leaf, now, SharedTime)
		}
		return leaf.Due(sub) == 0 || !isOlder(leaf, now, DistributionTime)
	})
	for _, leaf := range old[:max(0, min(len(old), limit))] {
		s.moveToChains(ctx, sub, leaf, d.chainsOf(leaf))
	}
}

func holdsFirstDelivery(leaf *record.Cursor) bool {
	for _, claim := range leaf.Claims {
		if claim.Attempt == 1 {
			return true
		}
	}
	return false
}

// moveToChains moves the messages of up to maxChainsPerStep keys out of a shared leaf, and returns the latest known state of the leaf.
func (s *Store) moveToChains(ctx context.Context, sub *record.Subscription, leaf *record.Cursor, chains map[record.Chain][]record.OffsetRange) *record.Cursor {
	moved := make(map[record.Chain][]record.OffsetRange)
	for _, chain := range slices.Sorted(maps.Keys(chains)) {
		if len(moved) < maxChainsPerStep && string(chain) > leaf.Leaf { // a scan of all leaves would miss a move to an earlier one
			moved[chain] = chains[chain]
		}
	}
	if len(moved) == 0 {
		return leaf
	}
	update, leaves := leaf.SplitKeys(moved, keyedSizeFactor*s.MaxCursorBytes)
	after, _ := s.writeSplit(ctx, sub, leaf, update, leaves, nil)
	if after.Due(sub) == 0 {
		_, _ = s.Meta.Apply(ctx, deleteLeaf(after)) // see maintain for why this may fail
	}
	return after
}
