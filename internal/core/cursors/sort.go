package cursors

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file sorts the first record of a subscription that tracks keys, on DynamoDB. Admitted messages go to shared leaves, and the
// messages of keys that stay blocked go to chains. The others wait in the first record, at two bytes a run.

const (
	// A sort that admits minSortedMessages, or leaves minWaitingMessages, keeps the first record for further sorts.
	minSortedMessages, minWaitingMessages = 64, 64
)

// Ancestors describes what a subscription has not finished in the segments that precede a segment.
type Ancestors struct {
	// Keys counts, by key, the unfinished messages in the first records and the shared leaves of their cursors.
	Keys map[logview.KeyHash]int
	// WithLeaves are the segments whose cursors may also have chains.
	WithLeaves []queue.SegmentID
}

// Sort is one sort of a first record.
type Sort struct {
	Store        *Store
	Subscription *record.Subscription
	View         *logview.View
	// First is the latest known state of the record. Shared was read after it, and Ancestors before.
	First     *record.Cursor
	Shared    SharedLeaves
	Ancestors Ancestors
}

// Spill moves the running messages of a first record that has grown too large to shared leaves. It needs no lease, and ignores a lost race.
func (s *Sort) Spill(ctx context.Context) error {
	moved, running, err := s.shareable(ctx, s.First)
	n := countMessages(moved)
	if err != nil || n == 0 || 2*n < running {
		return err
	}
	leaves := s.Store.sizeOf(s.First) / s.Store.MaxCursorBytes
	update, shared := s.First.SplitShares(intoShares(moved, (n+leaves-1)/leaves))
	update.Split.Distribution = s.resting()
	for _, leaf := range shared {
		leaf.Leaves.Distribution = record.Distribution{State: record.DistributionWritten, At: update.Split.Distribution.At}
	}
	s.First, _ = s.Store.writeSplit(ctx, s.Subscription, s.First, update, shared, nil)
	return nil
}

// resting returns the state of a first record that claims scan themselves.
func (s *Sort) resting() record.Distribution {
	d := record.Distribution{State: record.DistributionUnsharded, At: s.Store.Clock.Millis()}
	switch {
	case s.Shared.inShards:
		d.State = record.DistributionAbandoned
	case s.Subscription.Policy().Dispatched && len(s.Shared.Leaves) == 0:
		return record.Distribution{} // its scans then need not look for shared leaves
	}
	return d
}

// Admit writes what a scan has selected and skipped, moves all admitted messages to shared leaves, and ends the caller's lease. A
// trigger gets no such leaves, because its one dispatcher takes its messages from the first record.
func (s *Sort) Admit(ctx context.Context, p DistributionPlan) error {
	written, update := record.Distribution{State: record.DistributionWritten, At: s.Store.Clock.Millis()}, p.Update
	shares := !s.Subscription.Policy().Dispatched
	selected := 0
	for _, r := range p.Messages {
		if shares && r.Attempts == 0 {
			r.NotBefore = written.At
		}
		update.AddRetries, selected = append(update.AddRetries, r), selected+r.Len()
	}
	first, err := Preview(s.First, &update)
	if err != nil {
		return err
	}
	var moved []*keyShare
	if shares {
		if moved, _, err = s.shareable(ctx, first); err != nil {
			return err
		}
	}
	parts := intoShares(moved, p.PerLeaf)
	split, leaves := first.SplitShares(parts)
	update.Append(&split)
	update.Split, update.LeafClaims = split.Split, split.LeafClaims
	if len(leaves) == 0 {
		update.Split.End = first.Leaves.End
	} else {
		update.ClaimedAt = written.At
	}
	_, waiting := CountWaiting(first)
	continues := shares && (selected >= minSortedMessages || waiting >= minWaitingMessages || len(s.Shared.Leaves) > MaxScannedLeaves)
	update.Split.Distribution = s.resting()
	if continues {
		update.Split.Distribution = written
	}
	for _, leaf := range leaves {
		update.LeafClaims += markDistributed(leaf, written, continues)
	}
	next, err := After(s.Store.WriteAtomically(ctx, append([]meta.Op{update}, s.Store.putLeaves(s.Subscription, leaves, nil)...)))
	if err != nil {
		return err
	}
	if continues {
		s.Store.saveKeys(ctx, s.Subscription, s.View, record.OffsetRange{Lo: s.First.Next, Hi: next.Next})
	}
	s.First, s.Shared.inShards = next, s.Shared.inShards || continues && len(leaves) > 0
	s.Shared.Leaves, s.Shared.Keys = slices.Concat(s.Shared.Leaves, leaves), maps.Collect(maps.All(s.Shared.Keys))
	return s.scanner().EachKey(ctx, rangeset.Union(slices.Concat(parts...)), s.Shared.addKeys)
}

// intoShares divides the messages of keys among at most DistributedLeaves leaves, about perLeaf for each. A key's messages stay together,
// unless they fill a leaf, so that one transaction can move them on to a chain.
func intoShares(keys []*keyShare, perLeaf int) (shares [][]record.OffsetRange) {
	perLeaf = max(perLeaf, countMessages(keys)/DistributedLeaves+1)
	var share []record.OffsetRange
	n := 0
	for _, k := range keys {
		for _, part := range rangeset.Chunks(k.ranges, perLeaf) {
			share, n = append(share, part...), n+rangeset.Len(part)
			if n >= perLeaf {
				shares, share, n = append(shares, rangeset.Union(share)), nil, 0
			}
		}
	}
	if n > 0 {
		shares = append(shares, rangeset.Union(share))
	}
	return shares
}

func countMessages(keys []*keyShare) (n int) {
	for _, k := range keys {
		n += k.weight
	}
	return n
}

func byOldestMessage(a, b *keyShare) int { return cmp.Compare(a.ranges[0].Lo, b.ranges[0].Lo) }

func (s *Sort) scanner() *Scanner {
	sc := NewScanner(s.View, s.View.Now, Budget{MessagesLeft: queue.MaxClaimMessages})
	sc.Urgent = true
	return sc
}

// shareable returns the messages of a first record that may move to shared leaves, by key. They are among those that have been delivered or
// selected, which running counts. A key's running messages move together, if all are admitted and the key has no chain.
func (s *Sort) shareable(ctx context.Context, first *record.Cursor) (moved []*keyShare, running int, _ error) {
	var waiting []record.OffsetRange
	for i := range first.Retries {
		if r := &first.Retries[i]; IsDeferred(*r) || IsMarkedUnreached(r) {
			waiting = rangeset.Append(waiting, r.OffsetRange)
		}
	}
	unfinished := UnfinishedIn(first)
	candidates := rangeset.Subtract(unfinished, waiting)
	if len(candidates) == 0 {
		return nil, 0, nil
	}
	shares, behindWaiting, overtaken := make(keyShares), make(map[uint64]bool), make(map[uint64]bool)
	scanned := rangeset.Intersect(unfinished, []record.OffsetRange{{Hi: candidates[len(candidates)-1].Hi}})
	err := s.scanner().EachKey(ctx, scanned, func(from queue.Offset, keys []logview.KeyHash) {
		for i, key := range keys {
			off := from + queue.Offset(i)
			if chain := ChainNumber(key, off); overlaps(waiting, record.OffsetRange{Lo: off, Hi: off + 1}) {
				behindWaiting[chain] = true
			} else {
				shares.of(chain).add(off, 1)
				overtaken[chain] = behindWaiting[chain]
			}
		}
	})
	if err != nil {
		return nil, 0, err
	}
	ahead := maps.Collect(maps.All(s.Ancestors.Keys))
	for _, key := range s.Shared.Keys {
		ahead[key]++
	}
	maps.DeleteFunc(shares, func(chain uint64, k *keyShare) bool {
		return overtaken[chain] || k.weight+ahead[logview.KeyHash(chain)] > KeyWindow(s.Subscription)
	})
	chained, err := s.chained(ctx, shares, s.Ancestors.WithLeaves...)
	maps.DeleteFunc(shares, func(chain uint64, _ *keyShare) bool { return chained[chain] })
	return slices.SortedFunc(maps.Values(shares), byOldestMessage), rangeset.Len(candidates), err
}

// chained returns those of some keys that have a chain, in the cursor or in one of the given ancestors.
func (s *Sort) chained(ctx context.Context, keys keyShares, ancestors ...queue.SegmentID) (map[uint64]bool, error) {
	var chains []record.Chain
	for _, chain := range slices.Sorted(maps.Keys(keys)) {
		chains = append(chains, record.ChainOf(chain))
	}
	segments, found := slices.Clone(ancestors), make(map[uint64]bool)
	if s.First.Leaves.End != 0 {
		segments = append(segments, s.First.Segment)
	}
	for _, seg := range segments {
		existing, err := s.Store.NewChainFinder(s.Subscription.ID, seg).Existing(ctx, chains)
		if err != nil {
			return nil, err
		}
		for _, chain := range existing {
			found[chain.Number()] = true
		}
	}
	return found, nil
}
