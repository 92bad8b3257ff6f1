package consume

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/ratelimit"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// This file is the second level of a claim (see claim.go): one turn at the cursor of a segment.

// claimTogether claims from one segment for all requests that are waiting for its cursor, and adds the acks of other
// requests to the update. No other request of this process claims from the cursor meanwhile. It returns the cursor as
// it left it, and whether it wrote a plan.
func claimTogether(ctx context.Context, waiters []*claimWaiter, acks []*piggybackedAcks) (_ *candidate, wrote bool) {
	cand := waiters[0].cand
	if len(waiters)+len(acks) > 1 {
		cand = &candidate{seg: cand.seg} // what the request read while it waited predates the last update
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, coalescedTimeout)
		defer cancel()
	}
	cand.deadline = waiters[0].pass.deadline.AtLeast(minTurnTime)
	g := newClaimGroup(waiters, acks)

	var err error
	if !g.sub.HasRateLimit() {
		err = g.claimCursor(ctx, cand)
	} else {
		// Rate limits: the same steps run with a smaller budget, and again if another claim takes the tokens first.
		err = g.claimWithinRate(ctx, cand)
	}

	err = cmp.Or(err, g.err)
	g.s.reportContention(ctx, g.m, g.sub, g.conflicts, err)
	g.reportTo(waiters, cand, err)
	return cand, g.wrote
}

// claimCursor reads the segment's cursor and claims from its records.
func (g *claimGroup) claimCursor(ctx context.Context, cand *candidate) (result error) {
	if cand.view == nil { // unless it was read together with other segments
		if err := g.load(ctx, cand); err != nil {
			return err
		}
	}
	g.incomplete = g.incomplete || cand.cached

	// Restores and failovers: a cursor that is beyond its head is moved back.
	if cand.ahead {
		if err := g.repairCursor(ctx, cand); err != nil {
			return err
		}
	}

	// Ordering and limits by key: keys that are unfinished in earlier segments are blocked in this one.
	if g.s.Cursors.OpensByKey(g.sub) {
		if ready, err := g.readAncestors(ctx, cand); !ready {
			g.incomplete = true // another consumer's claim can open the segment
			return err
		}
	}

	defer func() { g.finishCursor(ctx, cand, result) }()
	err := g.claimRecords(ctx, cand)

	// Contention on DynamoDB: the backlog moves to many leaves, so that claims no longer compete for one record.
	if errors.Is(err, errDistribute) {
		if err = g.distribute(ctx, cand); err == nil {
			err = g.claimRecords(ctx, cand)
		}
	}
	return err
}

// claimRecords claims from the records of a cursor. That is usually one record, and then the loop runs once.
func (g *claimGroup) claimRecords(ctx context.Context, cand *candidate) error {
	// Contention on DynamoDB: while the backlog is distributed, the first record is left to the next distribution.
	if g.followsDistribution(cand) && !g.seeksQuietKeys(cand) {
		if done, err := g.claimDistributed(ctx, cand); done || err != nil {
			return err
		}
	}
	for range cursors.MaxAttempts {
		wanted := g.MessagesLeft

		// Large cursors: the leaves hold the older messages, so they come first. They leave a share to the first record.
		leavesHaveMore, err := g.claimLeaves(ctx, cand, true)
		if err != nil {
			return err
		}

		cand.scanTruncated = false
		if cand.cur, err = g.claimRecord(ctx, cand); err != nil {
			return err
		}

		// Large cursors: the leaves get what the first record has not used.
		if done, err := g.returnToLeaves(ctx, cand, leavesHaveMore); done {
			return err
		}

		// A scan that stopped at one of its limits without claiming anything has not shown that the segment is empty.
		if !cand.scanTruncated || g.MessagesLeft < wanted || g.SkipLimitReached() || cand.deadline.Passed() {
			return nil
		}
	}
	return nil
}

// finishCursor records what claimCursor has found, whatever its result.
func (g *claimGroup) finishCursor(ctx context.Context, cand *candidate, result error) {
	// Contention on DynamoDB: the group may have left the cursor to other processes.
	yielded := errors.Is(result, errYielded)
	if yielded && cand.cur != nil {
		g.fail(g.s.flushLeafClaims(ctx, cand)) // the yielded update would have counted them for the in-flight limit
	}
	if yielded || g.conflicts >= conflictsBeforeYield {
		g.reportSaturation(ctx, cand)
	}
	if !g.wrote && len(cand.distributed.Keys) >= manyKeys && cand.distributed.HasActiveKeys(g.now) {
		g.outpacedBy = len(cand.distributed.Leaves) // other workers have the keys, and finding that out has taken many reads
	}
	if cand.fullOfRetries && cand.cur != nil {
		g.s.Catalog.ReportThrottling(ctx, g.m, &meta.HotPartition{PK: cand.cur.Key().PK})
	}

	if cand.scanIncomplete && cand.progressed { // the scan stopped at a limit that the next one will get past
		g.leaveUnfinished()
	}

	// Expiry: the messages that the scans have skipped are counted for the diagnosis.
	g.s.storeExpired(ctx, g.sub, cand)
}

// claimWithinRate runs claimCursor with the tokens that the subscription's rate limits have left.
func (g *claimGroup) claimWithinRate(ctx context.Context, cand *candidate) error {
	if g.sub.RateLimit.IsSet() { // claims from different segments would conflict on the one bucket
		unlock, err := g.s.rateLocks.Lock(ctx, string(g.sub.ID))
		if err != nil {
			return meta.Canceled(ctx, "claim")
		}
		defer unlock()
	}
	contender, attemptCtx := g.s.Cursors.NewContender("claim", cand.seg.ID), ctx
	defer contender.Reset()
	for {
		wanted := g.MessagesLeft
		switch err := g.claimAllowance(attemptCtx, cand); {
		case errors.Is(err, errTokensTaken): // not counted in g.conflicts, because more segments would not help
			keys := slices.Compact(append([]meta.Key{record.CursorKey(g.sub.ID, cand.seg.ID)}, g.contested...))
			attemptCtx, cand.cur, err = contender.AwaitRecord(ctx, cand.cur, keys...)
			if contender.Exhausted() {
				g.noteDue(g.s.Clock.Millis() + 1) // other claims are using the tokens, which is no failure
				return nil
			}
			if err != nil {
				return err
			}
		case err != nil, !cand.allowance.Truncated, g.Satisfied(), g.MessagesLeft == wanted, cand.deadline.Passed():
			return err
		}
	}
}

// claimAllowance makes one attempt, with a new snapshot of the buckets.
func (g *claimGroup) claimAllowance(ctx context.Context, cand *candidate) error {
	cand.allowance, cand.ancestors = g.s.Rates.NewAllowance(g.sub), ancestors{}
	if !g.sub.RateLimit.IsSet() {
		return g.claimCursor(ctx, cand)
	}
	tokens, _, err := cand.allowance.Available(ctx, ratelimit.Total, nil)
	if tokens > 0 {
		// Reducing the budget, instead of ending the scan, keeps the shares of retries, leaves and new messages.
		withheld := max(0, g.MessagesLeft-tokens)
		g.MessagesLeft -= withheld
		err = g.claimCursor(ctx, cand)
		g.MessagesLeft += withheld
	}
	g.noteRateLimit(cand.allowance.EmptyUntil(ratelimit.Total))
	return err
}
