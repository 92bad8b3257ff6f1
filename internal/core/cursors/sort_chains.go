package cursors

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file is the second part of a sort, which moves the keys that stay blocked to chains.

const (
	// chainingUnits is how many write units a second the moves to chains may use. The rest of the partition key's 1,000 is for claims and acks.
	chainingUnits = 600
	// chainingTime is how long one sort may start further moves.
	chainingTime = 400 * time.Millisecond
	// maxChainsPerStep is as many keys as fit into one transaction.
	maxChainsPerStep = maxNewRecords / 3
	// MaxChainsPerSort is as many keys as one sort can pay for.
	MaxChainsPerSort = chainingUnits / unitsPerNewChain
	// maxSortedRuns replaces maxWindowRuns. It covers all that a scan can skip.
	maxSortedRuns = 3 * MaxScanSkips
	// maxLeavesPerStep limits the shared leaves of one transaction, which an ack in any of them can cancel.
	maxLeavesPerStep = 4
	// maxSortConflicts is how many moves may lose to acks before the next sort has to continue.
	maxSortConflicts = 3
)

// MoveBlocked moves the keys that stay blocked to chains, as far as the write units allow. With all it moves every key of the first record,
// and leaves any rest to the next sorts. It reports whether there were any such keys.
func (s *Sort) MoveBlocked(ctx context.Context, all bool) (found bool, _ error) {
	began, deadline, units := s.Store.Clock.Millis(), DeadlineAfter(s.Store.Clock, chainingTime), 0
	keys, chained, err := s.blockedKeys(ctx, all)
	if err != nil {
		return false, err
	}
	state, found := s.First.Leaves.Distribution.State, len(keys) > 0
	if all {
		state = record.DistributionSorting
	}
	paidFor := func() record.Distribution {
		return record.Distribution{State: state, At: began.Add(time.Duration(units) * time.Second / chainingUnits)}
	}
	for conflicts := 0; len(keys) > 0 && conflicts < maxSortConflicts && units < chainingUnits && (units == 0 || !deadline.Passed()); {
		before, step := s.First, s.nextStep(keys, chained)
		units += step.units(s.Store)
		for chain := range step.ofLeaves { // a write that fails may still take effect
			chained[chain.Number()] = chained[chain.Number()] || step.ofFirst[chain] == nil
		}
		switch written := s.write(ctx, step, paidFor(), chained); {
		case written:
			keys = slices.DeleteFunc(keys, func(k *keyShare) bool { return step.ofFirst[record.ChainOf(k.chain)] != nil })
		case s.First.Leaves == before.Leaves:
			conflicts++
		default:
			return true, nil // another process has taken over
		}
		keys = s.withoutNewlyClaimed(keys, before)
	}
	if len(keys) == 0 {
		s.Store.ChainStragglers(ctx, s.Subscription, &s.Shared, (chainingUnits-units)/(unitsPerNewChain*maxNewChains))
	}
	switch {
	case len(keys) == 0 && found && s.Subscription.Policy().Dispatched:
		s.First, _, err = s.Store.writeDistribution(ctx, s.First, s.resting())
	case found && s.First.Leaves.Distribution != paidFor():
		s.First, _, err = s.Store.writeDistribution(ctx, s.First, paidFor())
	}
	return found, err
}

// blockedKeys returns the keys of the first record that need chains, the most urgent ones first, and those that have one already.
func (s *Sort) blockedKeys(ctx context.Context, all bool) (_ []*keyShare, chained map[uint64]bool, _ error) {
	first := reachedPart(s.First)
	if len(first.Retries) == 0 && !all {
		return nil, nil, nil
	}
	sc := s.scanner()
	sc.Deadline = DeadlineAfter(s.Store.Clock, chainingTime)
	shares, err := sharesOf(ctx, sc, first, queue.MaxOffset, maxSortedRuns)
	if err == nil {
		chained, err = s.chained(ctx, shares)
	}
	if err != nil {
		return nil, nil, err
	}
	// While sorts keep the record, no claim would find the retries that could not move to a shared leaf.
	var stranded []record.OffsetRange
	for _, r := range first.Retries {
		if !IsDeferred(r) {
			stranded = append(stranded, r.OffsetRange)
		}
	}
	isStranded := func(k *keyShare) bool {
		return slices.ContainsFunc(k.ranges, func(r record.OffsetRange) bool { return overlaps(stranded, r) })
	}
	if !all {
		stuck := s.Shared.StuckChains(s.Store.Clock.Millis())
		maps.DeleteFunc(shares, func(chain uint64, k *keyShare) bool {
			return k.weight < rangesPerLeaf && !chained[chain] && !stuck[record.ChainOf(chain)] && !isStranded(k)
		})
	}
	// A key with fewer messages in shared leaves is cheaper to move, and may have a free place. Acks in the first record conflict with each step.
	rank, holders := make(map[uint64]int), s.Shared.holders()
	for chain, k := range shares {
		rank[chain] = len(holders[record.ChainOf(chain)])
		if k.claimed || isStranded(k) {
			rank[chain] = -1
		}
	}
	return slices.SortedFunc(maps.Values(shares), func(a, b *keyShare) int {
		return cmp.Or(cmp.Compare(rank[a.chain], rank[b.chain]), byOldestMessage(a, b))
	}), chained, nil
}

// withoutNewlyClaimed removes the ordered keys that may have been claimed since the first record was as before. Such a claim can include later
// messages, which the chain would not know to be in flight.
func (s *Sort) withoutNewlyClaimed(keys []*keyShare, before *record.Cursor) []*keyShare {
	isNew := func(id queue.ClaimID) bool { return len(before.Claims[id].Parts) == 0 }
	if !s.Subscription.OrderedByKey() || !slices.ContainsFunc(slices.Collect(maps.Keys(s.First.Claims)), isNew) {
		return keys
	}
	var skipped []record.OffsetRange
	for _, r := range s.First.Retries {
		if IsDeferred(r) {
			skipped = rangeset.Append(skipped, r.OffsetRange)
		}
	}
	delivered := rangeset.Subtract(UnfinishedIn(s.First), skipped) // a part of the claim may have been released already
	return slices.DeleteFunc(keys, func(k *keyShare) bool {
		return slices.ContainsFunc(k.ranges, func(r record.OffsetRange) bool { return overlaps(delivered, r) })
	})
}

// chainStep is one transaction of MoveBlocked. It moves keys out of the first record, and out of a few shared leaves.
type chainStep struct {
	first             *record.Cursor
	leaves            []*record.Cursor
	ofFirst, ofLeaves map[record.Chain][]record.OffsetRange
}

// nextStep returns a step that begins with the first of the keys. A chain has to start with its key's messages in shared leaves, so those in
// the first record move later, or in the same step if that begins the chain. Otherwise the new leaf could span one that the chain has.
func (s *Sort) nextStep(keys []*keyShare, chained map[uint64]bool) chainStep {
	step := chainStep{first: s.First, ofFirst: map[record.Chain][]record.OffsetRange{}, ofLeaves: map[record.Chain][]record.OffsetRange{}}
	holders, records := s.Shared.holders(), 0
	for _, k := range keys {
		chain := record.ChainOf(k.chain)
		held := holders[chain]
		if chained[k.chain] { // for the same reason, each of its leaves has to move separately
			held = held[:min(1, len(held))]
		}
		missing := slices.DeleteFunc(slices.Clone(held), func(leaf *record.Cursor) bool { return slices.Contains(step.leaves, leaf) })
		if len(step.leaves)+len(missing) > maxLeavesPerStep {
			i := slices.IndexFunc(held, func(leaf *record.Cursor) bool { return records == 0 || slices.Contains(step.leaves, leaf) })
			if i < 0 {
				continue
			}
			held = held[i : i+1]
		}
		needed, whole := 3, len(holders[chain]) == 0 || len(held) == len(holders[chain]) && !chained[k.chain]
		if whole {
			needed += min(len(k.ranges)/rangesPerLeaf, record.MaxNewLeavesPerChain)
		}
		records += needed
		if records > maxNewRecords {
			break
		}
		for _, leaf := range held {
			if !slices.Contains(step.leaves, leaf) {
				step.leaves = append(step.leaves, leaf)
			}
			step.ofLeaves[chain] = append(step.ofLeaves[chain], s.Shared.chainsOf(leaf)[chain]...)
		}
		if whole {
			step.ofFirst[chain] = k.ranges
		}
	}
	return step
}

func (c *chainStep) all() map[record.Chain][]record.OffsetRange {
	all := make(map[record.Chain][]record.OffsetRange)
	for _, part := range []map[record.Chain][]record.OffsetRange{c.ofLeaves, c.ofFirst} {
		for chain, ranges := range part {
			all[chain] = rangeset.Union(slices.Concat(all[chain], ranges))
		}
	}
	return all
}

// units estimates what DynamoDB charges for the step.
func (c *chainStep) units(s *Store) int {
	return unitsPerNewChain*len(c.all()) + 2*meta.WriteUnits(s.sizeOf(c.first)) + 2*len(c.leaves)
}

// write writes a step, which also gives the first record the distribution d. It updates s and chained in any case.
func (s *Sort) write(ctx context.Context, step chainStep, d record.Distribution, chained map[uint64]bool) (written bool) {
	updates, leaves := s.First.SplitKeysWith(step.leaves, step.all(), keyedSizeFactor*s.Store.MaxCursorBytes)
	updates[0].Split.Distribution = d
	var more []meta.Op
	for _, u := range updates[1:] {
		more = append(more, u)
	}
	s.First, _ = s.Store.writeSplit(ctx, s.Subscription, s.First, updates[0], leaves, nil, more...)
	written = s.First.Leaves == updates[0].Split
	// After a failed read, the conditions of the next step on these leaves fail.
	if items, err := meta.GetEach(ctx, s.Store.Meta, step.leaves, (*record.Cursor).Key); err == nil {
		s.Shared.Leaves = slices.DeleteFunc(slices.Clone(s.Shared.Leaves), func(leaf *record.Cursor) bool { return slices.Contains(step.leaves, leaf) })
		var finished []meta.Op
		for i, item := range items {
			leaf, exists := item.Record.(*record.Cursor)
			s.noteMovesByOthers(step.leaves[i], leaf, written, chained)
			if exists && leaf.Due(s.Subscription) == 0 {
				finished = append(finished, deleteLeaf(leaf))
			} else if exists {
				s.Shared.Leaves = append(s.Shared.Leaves, leaf)
			}
		}
		s.Store.WriteAll(ctx, finished) // see maintain for why this may fail
	}
	return written || len(leaves) == 0
}

// noteMovesByOthers adds to chained the keys that another process may have moved out of a shared leaf, which needs no lease. after is nil if the
// leaf is gone. written says whether the sort has split it too.
func (s *Sort) noteMovesByOthers(before, after *record.Cursor, written bool, chained map[uint64]bool) {
	version := before.Leaves.Version
	if written {
		version++
	}
	if after != nil && after.Leaves.Version == version {
		return
	}
	left := s.Shared.chainsOf(after)
	for chain := range s.Shared.chainsOf(before) {
		chained[chain.Number()] = chained[chain.Number()] || left[chain] == nil
	}
}
