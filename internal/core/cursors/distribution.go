package cursors

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file writes a distribution, which moves unclaimed messages to many leaves so that processes can claim them without
// conflicts (see claim_distribution.go in package consume).

const (
	// DistributedLeaves is how many leaves a distribution fills. A claim reads as many entries of the index.
	DistributedLeaves = MaxDueLeaves
	// DistributionLease is how long other claims leave the first record to the process that distributes, and how long they
	// attempt no other distribution after an abandoned one.
	// The lease is advisory: if its holder stops, only this time is lost.
	DistributionLease = 3 * time.Second
	// DistributionTime is how long claims prefer the leaves of a distribution. Workers that take longer to claim those
	// are too few to conflict.
	DistributionTime = 10 * time.Second
)

// DistributionOf returns the state of a cursor's latest distribution, or 0 if that is too old to affect claims. first may be nil. A
// time far in the future comes from a wrong clock.
func DistributionOf(first *record.Cursor, now queue.Millis) record.DistributionState {
	if first == nil {
		return 0
	}
	d := first.Leaves.Distribution
	continues := d.State == record.DistributionWritten || d.State == record.DistributionSorting
	if age := now.Sub(d.At).Abs(); age >= DistributionTime || !continues && age >= DistributionLease {
		return 0
	}
	return d.State
}

// CountDistributed counts the messages that a distribution has moved to a leaf, and that no claim has taken.
func CountDistributed(leaf *record.Cursor) (n int) {
	for _, r := range leaf.Retries {
		if leaf.Leaves.Distribution.Marks(r) {
			n += r.Len()
		}
	}
	return n
}

// SetDistribution changes the state of a cursor's distribution, unless its leaves have changed since first was read. It returns the
// latest known state of the record. Claims and acks do not conflict with this update.
func (s *Store) SetDistribution(ctx context.Context, first *record.Cursor, state record.DistributionState) (_ *record.Cursor, written bool, _ error) {
	return s.writeDistribution(ctx, first, record.Distribution{State: state, At: s.Clock.Millis()})
}

func (s *Store) writeDistribution(ctx context.Context, first *record.Cursor, d record.Distribution) (_ *record.Cursor, written bool, _ error) {
	next, err := After(s.Meta.Apply(ctx, distributionUpdate(first, d)))
	if failed, conflict := meta.AsConditionFailed(err); conflict {
		next, err = Current(failed), nil
	} else {
		written = err == nil
	}
	if next == nil {
		next = first
	}
	return next, written, err
}

func distributionUpdate(first *record.Cursor, d record.Distribution) record.ClaimUpdate {
	u := EmptyUpdate(first)
	u.Split = record.Leaves{Version: first.Leaves.Version + 1, End: first.Leaves.End, Distribution: d}
	return u
}

// DistributionPlan describes the messages that Distribute moves.
type DistributionPlan struct {
	// First is the cursor's first record. Source has the messages: it is First, or a leaf without a chain.
	First, Source *record.Cursor
	// Update is an update of Source that consumes the messages, but does not add them. Messages has them, as the retries that they become.
	Update   record.ClaimUpdate
	Messages []record.Retry
	// PerLeaf is how many of them a leaf gets.
	PerLeaf int
}

// Distribute moves messages to new leaves, in one transaction, and returns the first record afterwards. With keys, use a Sort.
func (s *Store) Distribute(ctx context.Context, sub *record.Subscription, p DistributionPlan) (*record.Cursor, error) {
	d, update := record.Distribution{State: record.DistributionWritten, At: s.Clock.Millis()}, p.Update
	var moved []record.OffsetRange
	for _, r := range p.Messages {
		if r.Attempts == 0 {
			r.NotBefore = d.At
		}
		update.AddRetries, moved = append(update.AddRetries, r), append(moved, r.OffsetRange)
	}
	source, err := Preview(p.Source, &update)
	if err != nil {
		return nil, err
	}
	split, leaves := s.splitIntoShares(sub, source, rangeset.Chunks(rangeset.Union(moved), p.PerLeaf))
	if len(leaves) > 0 {
		update.Append(&split)
		update.Split, update.LeafClaims = split.Split, split.LeafClaims
	}
	ofFirst, ops := update, []meta.Op{nil}
	if p.Source.Leaf != "" {
		ofFirst, ops = distributionUpdate(p.First, d), append(ops, update)
	}
	ofFirst.Split.Distribution, ofFirst.ClaimedAt = d, d.At
	for _, leaf := range leaves {
		ofFirst.LeafClaims += markDistributed(leaf, d, p.Source.Leaf == "")
	}
	ops[0] = ofFirst
	results, err := s.Meta.Transact(ctx, append(ops, s.putLeaves(sub, leaves, nil)...))
	if err != nil {
		return nil, err
	}
	return After(results[0], nil)
}

// markDistributed completes a new leaf of a distribution. It returns what to add to the first record's LeafClaims in advance, so that
// the leaf's claims need not update that record.
func markDistributed(leaf *record.Cursor, d record.Distribution, inShard bool) uint64 {
	leaf.Leaves.Distribution = d
	if inShard {
		leaf.Leaf += string(record.ShardAt(leaf.LeafRange().Lo))
	}
	return uint64(CountDistributed(leaf))
}

// splitIntoShares plans a split that gives each share of the messages a leaf.
func (s *Store) splitIntoShares(sub *record.Subscription, cur *record.Cursor, shares [][]record.OffsetRange) (record.ClaimUpdate, []*record.Cursor) {
	cuts := make([]queue.Offset, len(shares))
	for i, share := range shares {
		cuts[i] = share[len(share)-1].Hi
	}
	limit := maxNewLeaves
	if sub.Fair {
		limit = DistributedLeaves // a leaf may need two LeafDue records
	}
	return cur.SplitAt(cuts, s.MaxCursorBytes, limit)
}
