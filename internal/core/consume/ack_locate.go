package consume

import (
	"cmp"
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file finds the records of a cursor that hold the claims of one request, for the shared updates in ack_shared.go.

// lookupGrowth is how many times more leaves each round of a search looks up than the one before. A request's messages are usually in
// one leaf, which should take one read, but they may be in hundreds, which should take few rounds.
const lookupGrowth = 4

// claimSearch is the state of locateClaims.
type claimSearch struct {
	// rs is any of the sets, and names the cursor.
	rs      *receiptSet
	byClaim map[queue.ClaimID]*receiptSet
	// missing are the parts of the receipts that no record in found holds, by offset.
	missing []queue.Receipt
	found   []*recordUpdate
}

// leafLookup returns the leaf that may hold the first message of a receipt, or nil.
type leafLookup func(context.Context, queue.Receipt) *recordUpdate

// locateClaims reads the records that hold the messages of one cursor's sets. It leaves out what it cannot read, because
// settleSet tries again and reports the error.
func locateClaims(ctx context.Context, sets []*receiptSet) []*recordUpdate {
	rs := sets[0]
	c := &claimSearch{rs: rs, byClaim: make(map[queue.ClaimID]*receiptSet, len(sets))}
	for _, rs := range sets {
		c.byClaim[rs.claim], c.missing = rs, append(c.missing, rs.receipts...)
	}
	slices.SortStableFunc(c.missing, func(a, b queue.Receipt) int { return cmp.Compare(a.Lo, b.Lo) })

	leaves := rs.cachedLeaves()
	if rs.recentlyDistributed(leaves) && !rs.sub.TracksKeys() {
		c.searchLeaves(ctx, queue.MaxOffset, c.guessLeaf, c.sample)
	}
	if slices.ContainsFunc(c.missing, func(r queue.Receipt) bool { return r.Hi > leaves.End || rs.sub.TracksKeys() }) {
		first, _ := rs.s.Cursors.Read(ctx, record.CursorKey(rs.sub.ID, rs.seg.ID))
		if first == nil {
			return c.found
		}
		c.add(&recordUpdate{cur: first})
		leaves = rs.s.cache.noteLeaves(cursorID{rs.sub.ID, rs.seg.ID}, first.Leaves)
	}
	choose := c.sample
	if rs.sub.TracksKeys() {
		c.searchSharedLeaves(ctx, leaves)
		choose, leaves.Distribution = c.onePerChain, record.Distribution{}
	}
	c.searchLeaves(ctx, leaves.End, func(ctx context.Context, r queue.Receipt) *recordUpdate { return c.findLeaf(ctx, r, leaves) }, choose)
	return c.found
}

// searchSharedLeaves looks for the missing messages in the cursor's shared leaves.
func (c *claimSearch) searchSharedLeaves(ctx context.Context, leaves record.Leaves) {
	if len(c.missing) == 0 || !cursors.MayHaveSharedLeaves(c.rs.sub, leaves) {
		return
	}
	if leaves.Sharded() {
		if guess := c.guessLeaf(ctx, c.missing[0]); guess != nil {
			c.add(guess)
		}
	}
	if len(c.missing) == 0 {
		return
	}
	for leaf, err := range c.rs.s.Cursors.SharedLeavesUpTo(ctx, c.rs.cursor(), c.missing[len(c.missing)-1].Hi-1, leaves) {
		if err == nil && leaf.Chain() == "" && !c.has(leaf) {
			c.add(&recordUpdate{cur: leaf})
		}
		if len(c.missing) == 0 {
			return
		}
	}
}

func (c *claimSearch) has(cur *record.Cursor) bool {
	return slices.ContainsFunc(c.found, func(u *recordUpdate) bool { return u.cur.Leaf == cur.Leaf })
}

// searchLeaves looks for the missing messages below end, in rounds. choose returns the indexes of the receipts to look up in a
// round, for which width is a suggested number.
func (c *claimSearch) searchLeaves(
	ctx context.Context, end queue.Offset, lookup leafLookup, choose func(ctx context.Context, from []queue.Receipt, width int) []int,
) {
	pending := slices.DeleteFunc(slices.Clone(c.missing), func(r queue.Receipt) bool { return r.Lo >= end })
	for width := 1; len(pending) > 0; width = min(width*lookupGrowth, queue.MaxReceipts) {
		chosen := choose(ctx, pending, width)
		leaves := make([]*recordUpdate, len(chosen))
		parallel.For(len(chosen), func(i int) { leaves[i] = lookup(ctx, pending[chosen[i]]) })
		var added []*recordUpdate
		for i, leaf := range leaves {
			r := &pending[chosen[i]]
			holds := leaf != nil && leaf.cur.Claims[r.Claim].Holds(r.Lo)
			if leaf != nil && !c.has(leaf.cur) {
				c.add(leaf)
				added = append(added, leaf)
			} else if holds { // the leaf has been added before, perhaps in another state
				holds = slices.ContainsFunc(added, func(u *recordUpdate) bool { return u.cur.Claims[r.Claim].Holds(r.Lo) })
			}
			if !holds {
				r.Hi = r.Lo // the search gives up on this receipt
			}
		}
		pending = slices.DeleteFunc(pending, func(r queue.Receipt) bool { return r.Lo == r.Hi })
		for _, leaf := range added {
			pending = notHeldIn(leaf.cur, pending)
		}
	}
}

// add records a record that has been read, if it has any of the claims.
func (c *claimSearch) add(u *recordUpdate) {
	for id := range u.cur.Claims {
		if rs := c.byClaim[id]; rs != nil {
			u.sets = append(u.sets, rs)
		}
	}
	if len(u.sets) > 0 {
		slices.SortFunc(u.sets, func(a, b *receiptSet) int { return a.positions[0] - b.positions[0] })
		c.found, c.missing = append(c.found, u), notHeldIn(u.cur, c.missing)
	}
}

// notHeldIn returns the parts of receipts that their claims do not hold in cur.
func notHeldIn(cur *record.Cursor, receipts []queue.Receipt) []queue.Receipt {
	rest := make([]queue.Receipt, 0, len(receipts))
	for _, r := range receipts {
		if _, ok := cur.Claims[r.Claim]; !ok {
			rest = append(rest, r)
			continue
		}
		for _, part := range rangeset.Subtract([]record.OffsetRange{{Lo: r.Lo, Hi: r.Hi}}, cursors.HeldBy(cur, r.Claim)) {
			r.Lo, r.Hi = part.Lo, part.Hi
			rest = append(rest, r)
		}
	}
	return rest
}

// sample chooses evenly spaced receipts, which are the least likely to share a leaf.
func (*claimSearch) sample(_ context.Context, from []queue.Receipt, width int) []int {
	chosen := make([]int, min(width, len(from)))
	for i := range chosen {
		chosen[i] = i * len(from) / len(chosen)
	}
	return chosen
}

// onePerChain chooses the first receipt of each key.
func (c *claimSearch) onePerChain(ctx context.Context, from []queue.Receipt, _ int) (chosen []int) {
	chains := make([]record.Chain, len(from))
	findChain := func(i int) {
		chains[i], _ = c.rs.s.Cursors.ChainAt(ctx, c.rs.cursor(), from[i].Lo) // the lookup meets any error again
	}
	findChain(0) // caches the head, which concurrent calls would each read
	parallel.For(len(from)-1, func(i int) { findChain(i + 1) })
	seen := make(map[record.Chain]bool)
	for i, chain := range chains {
		if !seen[chain] {
			seen[chain], chosen = true, append(chosen, i)
		}
	}
	return chosen
}

func (c *claimSearch) guessLeaf(ctx context.Context, r queue.Receipt) *recordUpdate {
	if leaf, _ := c.rs.s.Cursors.GuessLeaf(ctx, c.rs.cursor(), r.Lo); leaf != nil {
		return &recordUpdate{cur: leaf}
	}
	return nil
}

func (c *claimSearch) findLeaf(ctx context.Context, r queue.Receipt, leaves record.Leaves) *recordUpdate {
	rs, store := c.byClaim[r.Claim], c.rs.s.Cursors
	if rs.sub.TracksKeys() && !rs.sub.OrderedByKey() { // knowing that a leaf starts its chain saves a write; see cursors.Settlement
		if chain, err := store.ChainAt(ctx, rs.cursor(), r.Lo); err == nil {
			if first, _ := store.QueryLeaf(ctx, record.FirstLeaf(rs.sub.ID, rs.seg.ID, chain, 0)); first != nil && r.Lo < first.LeafRange().Hi {
				return &recordUpdate{cur: first, startsChain: true}
			}
		}
	}
	if leaf, _, _ := store.FindLeaf(ctx, rs.cursor(), record.OffsetRange{Lo: r.Lo, Hi: r.Lo + 1}, leaves); leaf != nil {
		return &recordUpdate{cur: leaf}
	}
	return nil
}
