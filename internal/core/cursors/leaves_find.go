package cursors

import (
	"context"
	"iter"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// LeafSearch names the cursor whose leaves FindLeaf searches.
type LeafSearch struct {
	Map          *catalog.Map
	Subscription *record.Subscription
	Segment      *record.Segment
	// Claim is optional. If the leaf is in a chain, the result also covers the messages that this claim holds there.
	Claim queue.ClaimID
}

// FindLeaf returns the leaf that has the first message of r, and the offsets that this result covers. If the leaf is
// nil, those offsets are done. leaves is that of the first record.
func (s *Store) FindLeaf(
	ctx context.Context, g LeafSearch, r record.OffsetRange, leaves record.Leaves,
) (_ *record.Cursor, covered []record.OffsetRange, _ error) {
	if leaves.Sharded() {
		if leaf, err := s.GuessLeaf(ctx, g, r.Lo); err != nil || leaf != nil {
			return leaf, g.coveredBy(leaf, r.Lo), err
		}
	}
	if g.Subscription.TracksKeys() {
		return s.findLeafByKey(ctx, g, r, leaves)
	}
	leaf, err := s.QueryLeafIn(ctx, leaves, record.LeafOf(g.Subscription.ID, g.Segment.ID, "", r.Lo))
	if err != nil {
		return nil, nil, err
	}
	if leaf != nil && leaf.LeafRange().Hi > r.Lo {
		return leaf, g.coveredBy(leaf, r.Lo), nil
	}
	done := record.OffsetRange{Lo: r.Lo, Hi: r.Lo + 1}
	if r.Len() > 1 { // everything up to the next leaf is done
		next, err := s.QueryLeafIn(ctx, leaves, record.FirstLeaf(g.Subscription.ID, g.Segment.ID, "", r.Lo))
		if err != nil {
			return nil, nil, err
		}
		done.Hi = leaves.End
		if next != nil {
			done.Hi = next.LeafRange().Lo
		}
	}
	return nil, []record.OffsetRange{done}, nil
}

// coveredBy returns the offsets for which a search for off has found the leaf.
func (g LeafSearch) coveredBy(leaf *record.Cursor, off queue.Offset) []record.OffsetRange {
	if leaf == nil || g.Subscription.TracksKeys() {
		return rangeset.Union(append(HeldBy(leaf, g.Claim), record.OffsetRange{Lo: off, Hi: off + 1}))
	}
	return []record.OffsetRange{{Lo: off, Hi: leaf.LeafRange().Hi}}
}

// GuessLeaf looks for an unfinished message in the shards where a distribution usually puts it. A nil result proves nothing.
func (s *Store) GuessLeaf(ctx context.Context, g LeafSearch, off queue.Offset) (*record.Cursor, error) {
	q, starts := record.LeafOf(g.Subscription.ID, g.Segment.ID, "", off), []queue.Offset{off, off - min(off, record.ShardStripe)}
	if g.Subscription.TracksKeys() { // shared leaves may overlap, and are likely to be in any shard if they do
		q.Limit, starts = leavesPerLookup, starts[:1]
	}
	for _, start := range starts {
		page, err := s.Meta.Query(ctx, record.ShardAt(start).Of(q))
		if err != nil {
			return nil, err
		}
		for _, item := range page.Items {
			if leaf, ok := item.Record.(*record.Cursor); ok && isUnfinishedIn(leaf, off) {
				return leaf, nil
			}
		}
	}
	return nil, nil
}

func isUnfinishedIn(leaf *record.Cursor, off queue.Offset) bool {
	return off < leaf.LeafRange().Hi && !leaf.IsDone(off)
}

// findLeafByKey is FindLeaf for a subscription that tracks keys, where the message's key determines its chain of
// leaves.
func (s *Store) findLeafByKey(
	ctx context.Context, g LeafSearch, r record.OffsetRange, leaves record.Leaves,
) (*record.Cursor, []record.OffsetRange, error) {
	off := r.Lo
	message := []record.OffsetRange{{Lo: off, Hi: off + 1}}
	if MayHaveSharedLeaves(g.Subscription, leaves) {
		for leaf, err := range s.SharedLeavesUpTo(ctx, g, off, leaves) {
			if err != nil || isUnfinishedIn(leaf, off) {
				return leaf, g.coveredBy(leaf, off), err
			}
		}
	}
	key, err := s.keyAt(ctx, g, off)
	if err != nil {
		return nil, message, err
	}
	leaf, err := s.QueryLeaf(ctx, record.LeafOf(g.Subscription.ID, g.Segment.ID, ChainOf(key, off), off))
	if err == nil && (leaf == nil || leaf.LeafRange().Hi <= off) && g.Subscription.MixesLeaves() && !leaves.Distributed() {
		leaf, err = s.QueryLeaf(ctx, record.LeafOf(g.Subscription.ID, g.Segment.ID, "", off))
	}
	switch {
	case err != nil:
		return nil, message, err
	case leaf != nil && leaf.LeafRange().Hi > off:
		return leaf, g.coveredBy(leaf, off), nil
	case key == logview.NoKey && g.Claim != queue.ClaimID{}:
		// A message that was truncated, or whose batch has expired or is lost, only seems to have no key. The claim may
		// still hold it in the chain of that key.
		return s.findLeafByScan(ctx, g, r, leaves)
	}
	return nil, message, nil
}

// ChainAt returns the chain that the message at an offset belongs to, if it is in a leaf.
func (s *Store) ChainAt(ctx context.Context, g LeafSearch, off queue.Offset) (record.Chain, error) {
	key, err := s.keyAt(ctx, g, off)
	return ChainOf(key, off), err
}

// ChainLeafAt returns the only leaf of a chain that can hold the message at an offset, or nil.
func (s *Store) ChainLeafAt(ctx context.Context, g LeafSearch, off queue.Offset) (*record.Cursor, error) {
	chain, err := s.ChainAt(ctx, g, off)
	if err != nil {
		return nil, err
	}
	return s.QueryLeaf(ctx, record.LeafOf(g.Subscription.ID, g.Segment.ID, chain, off))
}

func (s *Store) keyAt(ctx context.Context, g LeafSearch, off queue.Offset) (logview.KeyHash, error) {
	key := logview.NoKey
	sc := NewScanner(s.Views.NewView(g.Map, g.Segment, s.Clock.Millis()), 0, Budget{MessagesLeft: 1})
	err := sc.EachKey(ctx, []record.OffsetRange{{Lo: off, Hi: off + 1}}, func(_ queue.Offset, keys []logview.KeyHash) { key = keys[0] })
	return key, err
}

// findLeafByScan is FindLeaf for a message whose chain is unknown. It searches the leaves of all chains.
func (s *Store) findLeafByScan(
	ctx context.Context, g LeafSearch, r record.OffsetRange, leaves record.Leaves,
) (*record.Cursor, []record.OffsetRange, error) {
	message := record.OffsetRange{Lo: r.Lo, Hi: r.Lo + 1}
	done := []record.OffsetRange{r}
	for leaf, err := range meta.Records[*record.Cursor](ctx, leaves.In(s.Meta), record.AllLeaves(g.Subscription.ID, g.Segment.ID)) {
		if err != nil {
			return nil, nil, err
		}
		unfinished := UnfinishedIn(leaf)
		if rangeset.Covers(unfinished, message) {
			return leaf, unfinished, nil
		}
		done = rangeset.Subtract(done, unfinished)
	}
	return nil, done, nil
}

// QueryLeaf returns the first leaf that q finds in one partition, or nil.
func (s *Store) QueryLeaf(ctx context.Context, q meta.Range) (*record.Cursor, error) {
	return s.QueryLeafIn(ctx, record.Leaves{}, q)
}

// QueryLeafIn is like QueryLeaf, but includes the shards of a cursor whose first record has the given Leaves.
func (s *Store) QueryLeafIn(ctx context.Context, leaves record.Leaves, q meta.Range) (*record.Cursor, error) {
	q.Limit = 1
	page, err := leaves.In(s.Meta).Query(ctx, q)
	if err != nil || len(page.Items) == 0 {
		return nil, err
	}
	leaf, _ := page.Items[0].Record.(*record.Cursor)
	return leaf, nil
}

// AllLeaves iterates over a cursor's leaves, by chain and offset. cur is its first record.
func (s *Store) AllLeaves(ctx context.Context, cur *record.Cursor) iter.Seq2[*record.Cursor, error] {
	if cur.Leaves.End == 0 {
		return func(func(*record.Cursor, error) bool) {}
	}
	return meta.Records[*record.Cursor](ctx, cur.Leaves.In(s.Meta), record.AllLeaves(cur.Subscription, cur.Segment))
}

// CountInChain counts the unfinished messages in one chain of a cursor. It stops once they are enough to block the key.
func (s *Store) CountInChain(ctx context.Context, sub *record.Subscription, seg queue.SegmentID, chain record.Chain) (n int, _ error) {
	rest := s.NewChainReader(sub, seg, chain)
	for n < KeyWindow(sub) {
		leaf, err := rest.Next(ctx, KeyWindow(sub)-n)
		if err != nil || leaf == nil {
			return n, err
		}
		n += WindowShare(sub, leaf)
	}
	return n, nil
}

// MayHaveSplit reports whether messages may have moved to other records between two states of a record. latest is nil if
// the record has been deleted, which may have happened after a split.
func MayHaveSplit(read, latest *record.Cursor) bool {
	return latest == nil || latest.Leaves != read.Leaves
}

// KeptAfterSplit returns the offsets that a split has certainly not moved out of a leaf, which is nil if it has been deleted.
func KeptAfterSplit(sub *record.Subscription, leaf *record.Cursor) []record.OffsetRange {
	switch {
	case leaf == nil:
		return nil
	case sub.TracksKeys() && leaf.Chain() == "": // any of its messages can move to a chain
		return UnfinishedIn(leaf)
	}
	return []record.OffsetRange{leaf.LeafRange()}
}
