package record

import (
	"cmp"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Distribution describes a move of unclaimed messages to leaves, from which many processes can claim at once (see
// claim_distribution.go in package consume). The zero value means that there has been none.
type Distribution struct {
	State DistributionState
	// At is when the state began. A distribution that has written much sets a later time, which delays the next one.
	At queue.Millis
}

// DistributionState is the progress of a Distribution. The values are stored.
type DistributionState uint8

const (
	// DistributionBegun means that one process is selecting the messages.
	DistributionBegun DistributionState = 1 + iota
	// DistributionWritten means that claims should use the distributed leaves. A refill that moves nothing can also set it.
	DistributionWritten
	// DistributionAbandoned means that it has written none. The leaves of earlier distributions may still exist.
	DistributionAbandoned
	// DistributionUnsharded means that none is under way, and that all leaves are in the cursor's own partition.
	DistributionUnsharded
	// DistributionSorting is like DistributionWritten, but the next ones only move waiting messages to chains, until none is left.
	DistributionSorting
)

// Marks reports whether a retry stands for messages that the distribution has moved, and that have not been delivered.
func (d Distribution) Marks(r Retry) bool {
	return d.State == DistributionWritten && r.Attempts == 0 && r.NotBefore == d.At
}

// OffsetLeaves returns the range of the leaves without a chain that start at or below an offset. It also includes the chains
// of messages without a key, which are numbered by offset.
func OffsetLeaves(sub queue.SubscriptionID, segment queue.SegmentID, off queue.Offset) meta.Range {
	q := LeafOf(sub, segment, "", off)
	q.Limit, q.Reverse = 0, false
	return q
}

// SplitShares is like Split, but moves exactly the given messages of the root record, with one leaf for each share. The shares must be
// ascending. The leaves may overlap earlier ones, so this is only for subscriptions that track keys.
func (c *Cursor) SplitShares(shares [][]OffsetRange) (ClaimUpdate, []*Cursor) {
	var leaves []*Cursor
	for _, share := range shares {
		leaves = append(leaves, c.leaves("", []OffsetRange{{share[0].Lo, share[len(share)-1].Hi}}, share)...)
	}
	return c.removalUpdate(JoinRanges(slices.Concat(shares...)), c.Next), leaves
}

// SplitAt is like Split, but also ends a leaf at each of the ascending offsets. The root record keeps the messages from the last one on.
func (c *Cursor) SplitAt(cuts []queue.Offset, bytes, limit int) (ClaimUpdate, []*Cursor) {
	all, last := c.entries(), cuts[len(cuts)-1]
	slices.SortFunc(all, func(a, b entry) int { return cmp.Compare(a.Lo, b.Lo) })
	starts, sum := []queue.Offset{c.Committed}, 0
	for _, e := range all {
		if sum > 0 && sum+e.bytes > bytes && e.Lo < last {
			starts, sum = append(starts, e.Lo), 0
		}
		sum += e.bytes
		for ; len(cuts) > 0 && cuts[0] <= e.Hi; cuts = cuts[1:] {
			starts, sum = append(starts, cuts[0]), 0
		}
	}
	starts = starts[:min(len(starts), limit+1)]
	if c.Leaf != "" {
		end := c.LeafRange().Hi
		return c.splitFrom(slices.DeleteFunc(starts[1:], func(off queue.Offset) bool { return off >= end }), end)
	}
	return c.splitFrom(starts[:len(starts)-1], starts[len(starts)-1])
}
