package consume

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The handler of a trigger on an SQS queue may change a message's visibility, through any process, while the dispatcher
// extends or releases the same claim. The handler's timeout must win. So the dispatcher passes the expiries that it has
// set or attempted to set, any other expiry counts as the handler's, and the claim is replaced by compare-and-swap.
// A handler's expiry that equals one of the dispatcher's to the millisecond is not recognized.

// ExtendUnlessChanged makes claimed messages expire at until, with the given excuse, if their current expiry is one of own. Results are
// as for Extend. The cost is one read and at most one update per cursor record.
func (s *TriggerService) ExtendUnlessChanged(
	ctx context.Context, topic, subscription string, receipts []queue.Receipt, until queue.Millis, own []queue.Millis, excuse record.Excuse,
) ([]error, error) {
	extend := func(_ *receiptSet, u *record.AckUpdate, _ record.Claim, p record.Part) {
		if slices.Contains(own, p.Expires) && (p.Expires < until || p.Excuse != excuse) {
			u.Extend, u.Until = append(u.Extend, p.OffsetRange), until
			u.SetExcuse, u.Excuse = true, excuse
			u.ExtendedAt = s.Clock.Millis()
		}
	}
	return s.settle(ctx, topic, subscription, receipts, swapAction(keeps, extend, func(ctx context.Context, rs *receiptSet) (*record.Cursor, []record.OffsetRange, error) {
		before, _, err := rs.swapClaim(ctx, extend)
		return before, rs.notTruncated(cursors.HeldBy(before, rs.claim)), err
	}))
}

// ReleaseKeepingChanges is like Release, except that a message whose expiry is not one of own stays hidden until exactly
// that time, and is dead-lettered before it only with opts.DeadLetter.
// It becomes a retry instead of staying in its claim, because live claims count towards the trigger's concurrency.
func (s *TriggerService) ReleaseKeepingChanges(
	ctx context.Context, topic, subscription string, receipts []queue.Receipt, opts ReleaseOptions, own []queue.Millis,
) ([]error, error) {
	release := func(rs *receiptSet, u *record.AckUpdate, claim record.Claim, p record.Part) {
		retry := rs.retryFor(claim, &opts)
		retry.OffsetRange = p.OffsetRange
		if !slices.Contains(own, p.Expires) && !opts.DeadLetter {
			retry.NotBefore = p.Expires
		} else if opts.deadLetters(rs.sub, claim) {
			return // moved below
		}
		u.Release = append(u.Release, retry)
	}
	return s.settle(ctx, topic, subscription, receipts, swapAction(returns, release, func(ctx context.Context, rs *receiptSet) (*record.Cursor, []record.OffsetRange, error) {
		before, after, err := rs.swapClaim(ctx, release)
		if err != nil {
			return nil, nil, err
		}
		held := cursors.HeldBy(after, rs.claim)
		rs.released = append(rs.released, rangeset.Subtract(cursors.HeldBy(before, rs.claim), held)...)
		if len(rangeset.Intersect(held, rs.ranges)) == 0 {
			return before, nil, nil
		}
		return rs.release(ctx, after, &opts)
	}))
}

// partPlanner adds to an update what should happen to one range of a claim's messages.
type partPlanner func(*receiptSet, *record.AckUpdate, record.Claim, record.Part)

// swapAction returns the action whose shared updates do what swapClaim does with plan.
func swapAction(e effect, plan partPlanner, alone settleFunc) action {
	shared := func(_ context.Context, u *recordUpdate, rs *receiptSet, held []record.OffsetRange) (record.AckUpdate, error) {
		u.last.exact = true // the plan depends on the claim's expiries
		return rs.planParts(u.cur.Claims[rs.claim], rs.notTruncated(held), plan), nil
	}
	return action{effect: e, alone: alone, plan: shared}
}

// planParts returns the update of a claim for its messages in the given ranges.
func (rs *receiptSet) planParts(claim record.Claim, ranges []record.OffsetRange, plan partPlanner) record.AckUpdate {
	u := rs.newUpdate()
	for _, p := range claim.Parts {
		for _, r := range rangeset.Intersect([]record.OffsetRange{p.OffsetRange}, ranges) {
			plan(rs, &u, claim, p.WithRange(r))
		}
	}
	return u
}

// swapClaim updates the set's claim on the condition that nobody else changes it meanwhile, and returns the cursor
// record before and after.
func (rs *receiptSet) swapClaim(ctx context.Context, plan partPlanner) (before, after *record.Cursor, err error) {
	cur, err := rs.s.Cursors.ReadWithRetry(ctx, rs.key())
	if err != nil {
		return nil, nil, err
	}
	contender, attemptCtx := rs.s.Cursors.NewContender("settle claim", rs.seg.ID), ctx
	defer contender.Reset()
	for {
		if cur == nil {
			return nil, nil, nil
		}
		u := rs.planParts(cur.Claims[rs.claim], rs.ranges, plan)
		if len(u.Extend) == 0 && len(u.Release) == 0 {
			return cur, cur, nil
		}
		after, err := rs.writeIfUnchanged(attemptCtx, cur, u)
		failed, conflict := meta.AsConditionFailed(err)
		if !conflict {
			return cur, after, err
		}
		if attemptCtx, cur, err = contender.AwaitRecord(ctx, cursors.Current(failed), rs.key()); err != nil {
			return nil, nil, err
		}
	}
}

// writeIfUnchanged writes the extensions and releases of u as a ClaimUpdate, whose condition fails unless the claim is
// still as in cur. It returns the record afterwards.
func (rs *receiptSet) writeIfUnchanged(ctx context.Context, cur *record.Cursor, u record.AckUpdate) (*record.Cursor, error) {
	swap, err := cursors.CombineUpdates(cur, []record.AckUpdate{u})
	if err != nil {
		return nil, err
	}
	settled := rs.settleOnce(ctx, cursors.Settlement{Update: swap, Read: cur})
	return settled.After, settled.Err
}
