package consume

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/longpoll"
	"github.com/spillway-mq/spillway/internal/core/ratelimit"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file acknowledges the receipts of a round-robin subscription that has chains. Each key's messages are then in a claim and a
// record of their own, so the updates of one request share transactions.

// chainAcks are the receipts of one request whose messages have the same key, or are all in the cursor's first record.
type chainAcks struct {
	piggybackedAcks
	// positions are the indexes of the receipts in the request.
	positions []int
	chain     record.Chain
	// cur is the record that has the first receipt's claim, or nil if none was found. startsChain is set if it is the chain's
	// first leaf.
	cur         *record.Cursor
	startsChain bool
}

// ackInChains makes one attempt to acknowledge the sets of one cursor together. It returns the sets that still need an ordinary
// ack, which also finds out why they failed here.
func ackInChains(ctx context.Context, sets []*receiptSet) []*receiptSet {
	rs := sets[0]
	s := rs.s
	leaves, belowEnd := s.cache.noteLeaves(cursorID{rs.sub.ID, rs.seg.ID}, record.Leaves{}), 0
	if leaves.Sharded() && leaves.Distribution.State != record.DistributionAbandoned {
		return sets // the messages are probably not in chains
	}
	for _, rs := range sets {
		for _, r := range rs.receipts {
			if r.Lo < leaves.End {
				belowEnd++
			}
		}
	}
	// One receipt has nothing to share. But an ordinary ack makes its chain due, and every function that polls would visit the key in vain.
	if belowEnd == 0 || belowEnd == 1 && (!s.SeparateTokenWrites || !rs.sub.RateLimitPerKey.IsSet()) {
		return sets
	}
	ctx, flush := longpoll.DeferSignals(ctx) // until the chains are due
	defer flush()
	located := locateAcks(ctx, sets)
	var plans []*plan
	var planned []*chainAcks
	var settlements []cursors.Settlement
	for _, a := range located {
		if a.cur == nil {
			continue
		}
		p := rs.newAckPlan(a.cur)
		p.planAcks([]*piggybackedAcks{&a.piggybackedAcks})
		if p.hasChanges() {
			st := cursors.Settlement{Update: p.update, Read: a.cur, StartsChain: a.startsChain}
			if key := a.chain.Number(); key != ratelimit.Total {
				st.EmptyUntil = s.Rates.EmptyUntil(rs.sub, key, s.Clock.Millis())
			}
			plans, planned, settlements = append(plans, p), append(planned, a), append(settlements, st)
		}
	}
	results := s.Cursors.SettleAll(ctx, rs.sub, settlements)

	acked, unconfirmed := make(map[int]bool), make(map[int]bool)
	for i, a := range planned {
		err := results[i].Err
		if results[i].After != nil {
			plans[i].acceptAcks()
		}
		for j, pos := range a.positions {
			acked[pos], unconfirmed[pos] = a.done[j] && err == nil, err == nil || queue.Is(err, queue.KindOutcomeUnknown)
		}
	}
	return slices.DeleteFunc(sets, func(rs *receiptSet) bool {
		rs.unconfirmed = rs.unconfirmed || slices.ContainsFunc(rs.positions, func(pos int) bool { return unconfirmed[pos] })
		return !slices.ContainsFunc(rs.positions, func(pos int) bool { return !acked[pos] })
	})
}

// locateAcks partitions the receipts of one cursor by chain, and reads the records that hold them. It leaves out what it cannot read.
func locateAcks(ctx context.Context, sets []*receiptSet) []*chainAcks {
	rs := sets[0]
	store := rs.s.Cursors
	first, err := store.Read(ctx, rs.key())
	if err != nil || first == nil {
		return nil
	}
	var receipts []queue.Receipt
	var positions []int
	for _, rs := range sets {
		receipts, positions = append(receipts, rs.receipts...), append(positions, rs.positions...)
	}
	chains, errs := make([]record.Chain, len(receipts)), make([]error, len(receipts))
	parallel.For(len(receipts), func(i int) {
		if r := receipts[i]; !first.Claims[r.Claim].Holds(r.Lo) {
			chains[i], errs[i] = store.ChainAt(ctx, rs.cursor(), r.Lo)
		}
	})

	var all []*chainAcks
	byChain := make(map[record.Chain]*chainAcks)
	for i, chain := range chains {
		if errs[i] != nil {
			continue
		}
		a := byChain[chain]
		if a == nil {
			a = &chainAcks{chain: chain}
			byChain[chain], all = a, append(all, a)
		}
		a.receipts, a.done, a.positions = append(a.receipts, receipts[i]), append(a.done, false), append(a.positions, positions[i])
	}
	parallel.For(len(all), func(i int) {
		a := all[i]
		if a.chain == "" {
			a.cur = first
			return
		}
		off := a.receipts[0].Lo
		a.cur, _ = store.QueryLeaf(ctx, record.FirstLeaf(rs.sub.ID, rs.seg.ID, a.chain, 0))
		a.startsChain = a.cur == nil || off < a.cur.LeafRange().Hi
		if !a.startsChain {
			a.cur, _ = store.QueryLeaf(ctx, record.LeafOf(rs.sub.ID, rs.seg.ID, a.chain, off))
		}
	})
	return all
}
