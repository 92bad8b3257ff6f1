package consume

import (
	"cmp"
	"context"

	"github.com/spillway-mq/spillway/internal/core/claimplan"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// This file is the distribution of a subscription that tracks keys, which is called a sort (see sort.go in package cursors).
//
// A scan of the first record has to know the keys of all messages that run or wait there, and of those in shared leaves. If every poll of a
// fleet did that, they would use up the cursor's read units. So a claim that competes for the record, or finds it mostly blocked, takes
// the lease and sorts for all of them.

const (
	// maxSortedMessages limits the messages that one sort admits, and maxSharedLeaves the unfinished leaves of all.
	maxSortedMessages = 2048
	maxSharedLeaves   = 12 * cursors.DistributedLeaves
	// A sort skips fewSkips more messages than the last while the workers have enough to do, and otherwise manySkips.
	fewSkips, manySkips = 32, 512
)

// sorts reports whether the request takes part in sorts. Claims under a rate limit wait for its buckets instead, and a selector passes over
// messages that are not blocked.
func (g *claimGroup) sorts() bool {
	r := g.firstRequest
	return g.s.TuneForDynamoDB && g.sub.TracksKeys() && !g.sub.HasRateLimit() && r.selector == nil && !r.drainOnly
}

// hasSlowJobs excludes a large claim that exceeds its free handlers. That has fast jobs, and gets through a backlog by itself.
func (g *claimGroup) hasSlowJobs() bool {
	free := g.firstRequest.freeSlots
	return g.sorts() && g.now >= g.sub.ChainsFrom && (g.claimSize() <= maxClaimSize || free != nil && g.claimSize() <= *free)
}

// maySort reports whether the group may interrupt its claim for a sort. It does that once.
func (g *claimGroup) maySort(first *record.Cursor) bool {
	return first != nil && g.hasSlowJobs() && !g.triedDistribution && g.now.Sub(first.Leaves.Distribution.At).Abs() >= minRefillPause
}

func (g *claimGroup) newSort(ctx context.Context, turn *segmentTurn) (*cursors.Sort, error) {
	err := turn.shared.Read(ctx, g.s.Cursors, g.sub, turn.view, turn.first)
	return &cursors.Sort{
		Store: g.s.Cursors, Subscription: g.sub, View: turn.view, First: turn.first, Shared: turn.shared.SharedLeaves, Ancestors: turn.ancestors,
	}, err
}

// spill moves the running messages of a large first record to shared leaves. It leaves those of fast consumers to their acks.
func (g *claimGroup) spill(ctx context.Context, turn *segmentTurn) error {
	fast := g.s.Cursors.WaitsForActiveKeys(g.sub) && claimplan.HasActiveConsumers(turn.first, g.now) && !g.s.hasOnlySmallClaims(turn.first)
	if !g.hasSlowJobs() || fast || g.sub.Policy().Dispatched || !g.s.Cursors.IsTooLarge(turn.first) {
		return nil
	}
	sort, err := g.newSort(ctx, turn)
	if err == nil {
		err = sort.Spill(ctx)
	}
	turn.first = sort.First
	return err
}

// leaveShards spares later scans the queries of the shards, once sorts have ended and the shards are empty.
func (g *claimGroup) leaveShards(ctx context.Context, turn *segmentTurn) {
	if first := turn.first; first != nil && g.sorts() && turn.shared.IsFor(first) && turn.shared.HasLeftShards(first, g.now) {
		turn.first, _, _ = g.s.Cursors.SetDistribution(ctx, first, record.DistributionUnsharded) // after a failure, the next scan does this
	}
}

// attemptSort is attemptDistribution for a subscription that tracks keys. previous is the state before the lease.
func (g *claimGroup) attemptSort(ctx context.Context, turn *segmentTurn, previous record.DistributionState) error {
	first, err := g.deadLetterExhausted(ctx, turn.attemptOnFirstRecord(), turn.first)
	g.fail(err)
	turn.first = cmp.Or(first, turn.first)
	sort, err := g.newSort(ctx, turn)
	if err != nil {
		return err
	}
	defer func() { turn.first, g.worked = sort.First, true }()
	if previous == record.DistributionSorting {
		if moved, err := sort.MoveBlocked(ctx, true); moved || err != nil {
			return err
		}
	}
	turn.view.CachePages(ctx, cursors.UnfinishedIn(turn.first)) // waiting single sends can span hundreds of pages that are new to this process
	_, waiting := cursors.CountWaiting(turn.first)
	source := turn.attemptForDistribution()
	source.MaxSkips = min(waiting+g.furtherSkips(turn, previous), cursors.MaxScanSkips)
	plan, ok, err := g.planDistribution(ctx, source, g.sortLimit(turn), 0)
	if !ok {
		return err
	}
	if err := sort.Admit(ctx, plan); err != nil {
		return err
	}
	turn.first, turn.expired = sort.First, appendExpired(turn.expired, g.sub, turn.view, plan.Update.Done)
	_, left := cursors.CountWaiting(sort.First)
	if left < plan.PerLeaf { // a blocked backlog would block the successors too
		g.reportSaturation(ctx, turn)
	}
	if source.result.outOfTime && !g.sub.Policy().Dispatched {
		return nil // the next sort gets further
	}
	// If idle workers find nothing but blocked messages, only chains let scans get to the keys behind them.
	overflows := turn.supply == 0 && source.MaxSkips == cursors.MaxScanSkips && source.result.outOfSkips
	_, err = sort.MoveBlocked(ctx, overflows || g.sub.Policy().Dispatched || left >= cursors.MaxChainsPerSort && turn.shared.HasSlowJobs(g.now))
	return err
}

// furtherSkips returns how many more messages a sort may leave waiting. Reading their keys delays the messages that it admits.
func (g *claimGroup) furtherSkips(turn *segmentTurn, previous record.DistributionState) int {
	switch {
	case previous == record.DistributionSorting, g.sub.Policy().Dispatched, turn.shared.HasSlowJobs(g.now):
		return cursors.MaxScanSkips // they go to chains, where each key's messages should share a leaf
	case turn.supply >= minDistributedLeaves, previous != record.DistributionWritten && len(turn.first.Claims) > 0: // their acks would cancel a long sort
		return fewSkips
	}
	return manySkips
}

// sortLimit returns how many messages a sort may admit.
func (g *claimGroup) sortLimit(turn *segmentTurn) int {
	switch {
	case g.sub.Policy().Dispatched: // a scan that ends early would give each chain a new leaf in every sort
		return maxSortedMessages
	case len(turn.shared.Leaves) >= maxSharedLeaves:
		return 0
	}
	return min(g.distributionLimit(turn), maxSortedMessages)
}
