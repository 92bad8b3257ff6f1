package consume

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/claimplan"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/ratelimit"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file is the second level of a claim (see claim.go): one turn at the cursor of a segment.

// segmentTurn is one turn at the cursor of a segment. It has what the attempts on the cursor's records share.
//
// One goroutine uses it at a time: that of the request until it waits for the cursor, then that of the group. The comments say which
// functions write each field. Plans see only a claimplan.Source.
type segmentTurn struct {
	seg *record.Segment

	// claimPass.upcomingTurns sets these before the turn: the error of an early load, and the result of renewEmptyHint.
	readErr     error
	expiredHint queue.Millis

	// progress.load sets these once. view is nil until then. beyondHead means that the cursor is beyond the head, and cached that
	// both come from Deps.RecordCache.
	view               *logview.View
	beyondHead, cached bool
	// first is the latest known state of the cursor's first record, or nil if the cursor does not exist yet. progress.load sets it,
	// and every step that writes or rereads that record replaces it.
	first *record.Cursor

	// deadline ends the work on the segment. claimTogether sets it, and a distribution extends it.
	deadline cursors.Deadline
	// allowance is nil unless the subscription has a rate limit. claimAllowance sets it.
	allowance *ratelimit.Allowance
	// ancestors describes the predecessors that are not drained. readAncestors sets it, and claimAllowance clears it.
	ancestors cursors.Ancestors
	// horizon limits the lookahead of a fair subscription. Plans advance it.
	horizon claimplan.Horizon

	// claimFirstRecord copies these from the results of its attempts. splitFirstRecord sets progressed too, and claimRecords clears
	// scanTruncated for each round.
	scanTruncated, scanIncomplete, stoppedInBacklog, outgrown, fullOfRetries, progressed bool
	// contested is cursors.SplitOptions.Contested. returnToLeaves sets it.
	contested bool
	// expired are the expired messages that updates have skipped. Every write appends to it, and finishCursor takes it.
	expired []logview.ExpiredRange

	leafSearch
	distributionState
}

// attemptOnFirstRecord returns an attempt on the cursor's first record.
func (turn *segmentTurn) attemptOnFirstRecord() *recordAttempt {
	return &recordAttempt{
		Segment: turn.seg, View: turn.view, cur: turn.first, Allowance: turn.allowance, inFlightElsewhere: turn.inFlightElsewhere,
		Deadline: turn.deadline, leafClaims: turn.leafClaims, Ancestors: turn.ancestors, Horizon: &turn.horizon, Shared: &turn.shared,
	}
}

// claimTogether claims from one segment for all requests that are waiting for its cursor, and adds the acks of other
// requests to the update. No other request of this process claims from the cursor meanwhile. It returns the turn, which has
// the cursor as it left it, and whether it wrote a plan.
func claimTogether(ctx context.Context, waiters []*claimWaiter, acks []*piggybackedAcks) (_ *segmentTurn, wrote bool) {
	turn := waiters[0].turn
	if len(waiters)+len(acks) > 1 {
		turn = &segmentTurn{seg: turn.seg} // what the request read while it waited predates the last update
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, coalescedTimeout)
		defer cancel()
	}
	g := newClaimGroup(waiters, acks)
	turn.deadline = waiters[0].pass.deadline.AtLeast(g.turnTime())

	var err error
	if !g.sub.HasRateLimit() {
		err = g.claimCursor(ctx, turn)
	} else {
		// Rate limits: the same steps run with a smaller budget, and again if another claim takes the tokens first.
		err = g.claimWithinRate(ctx, turn)
	}

	if err == nil {
		// Ordering and limits by key on servers: a long backlog moves to chains as claims reach it.
		err = g.moveFront(ctx, turn)
	}

	g.reopenUnindexedAcks()
	err = cmp.Or(err, g.err)
	g.s.reportContention(ctx, g.m, g.sub, g.conflicts, err)
	g.reportTo(waiters, turn, err)
	return turn, g.wrote
}

// claimCursor reads the segment's cursor and claims from its records.
func (g *claimGroup) claimCursor(ctx context.Context, turn *segmentTurn) (result error) {
	if turn.view == nil { // unless it was read together with other segments
		if err := g.load(ctx, turn); err != nil {
			return err
		}
	}
	g.incomplete = g.incomplete || turn.cached

	// Restores and failovers: a cursor that is beyond its head is moved back.
	if turn.beyondHead {
		if err := g.repairCursor(ctx, turn); err != nil {
			return err
		}
	}

	// Ordering and limits by key: keys that are unfinished in earlier segments are blocked in this one.
	if g.s.Cursors.OpensByKey(g.sub) {
		g.forgetAncestor(turn.seg)
		if ready, err := g.readAncestors(ctx, turn); !ready {
			g.incomplete = true // another consumer's claim can open the segment
			return err
		}
	}

	defer func() { g.finishCursor(ctx, turn, result) }()

	// Dropped messages: those that hold back others are finished first. If they were in leaves, one round removes those from the
	// index, and a second can find the segment drained.
	inLeaves := g.finishDropped(ctx, turn)
	err := g.claimRecords(ctx, turn)
	if inLeaves && err == nil && !g.hasMessages() && g.awaitsDraining(turn) {
		err = g.claimRecords(ctx, turn)
	}

	// Contention and blocked backlogs on DynamoDB: one claim moves the messages to leaves, so that the others no longer compete for one record.
	if !errors.Is(err, claimplan.ErrDistribute) {
		return err
	}
	if err := g.distribute(ctx, turn); err != nil {
		return err
	}
	return g.claimRecords(ctx, turn)
}

// claimRecords claims from the records of a cursor. That is usually one record, and then the loop runs once.
func (g *claimGroup) claimRecords(ctx context.Context, turn *segmentTurn) error {
	// Contention on DynamoDB: while the backlog is distributed, the first record is left to the next distribution.
	if g.followsDistribution(turn) && !g.seeksQuietKeys(turn) {
		if done, err := g.claimDistributed(ctx, turn); done || err != nil {
			return err
		}
	}
	for range cursors.MaxAttempts {
		wanted := g.MessagesLeft

		// Large cursors: the leaves hold the older messages, so they come first. They leave a share to the first record.
		leavesHaveMore, err := g.claimLeaves(ctx, turn, true)
		if err != nil {
			return err
		}

		turn.scanTruncated = false
		if err := g.claimShareOfFirstRecord(ctx, turn); err != nil {
			return err
		}

		// Large cursors: the leaves get what the first record has not used.
		if done, err := g.returnToLeaves(ctx, turn, leavesHaveMore); done {
			return err
		}

		// A scan that stopped at one of its limits without claiming anything has not shown that the segment is empty.
		if !turn.scanTruncated || g.MessagesLeft < wanted || g.SkipLimitReached() || turn.deadline.Passed() {
			return nil
		}
	}
	return nil
}

// claimFirstRecord makes an attempt on the cursor's first record, and adds its result to the turn.
func (g *claimGroup) claimFirstRecord(ctx context.Context, turn *segmentTurn, a *recordAttempt) error {
	r, err := g.claimRecord(ctx, a)
	turn.first, turn.inFlightElsewhere, turn.expired = r.cur, a.inFlightOutside(r.cur), append(turn.expired, r.expired...)
	turn.fullOfRetries, turn.progressed = turn.fullOfRetries || r.fullOfRetries, turn.progressed || r.progressed
	if r.scanned {
		turn.scanIncomplete, turn.stoppedInBacklog = r.scanIncomplete, r.stoppedInBacklog
	}
	if r.wrote {
		turn.scanTruncated, turn.outgrown, turn.leafClaims = r.scanTruncated, r.outgrown, 0
	}
	if err == nil && r.scanned {
		g.leaveShards(ctx, turn)
	}
	return err
}

// finishCursor records what claimCursor has found, whatever its result.
func (g *claimGroup) finishCursor(ctx context.Context, turn *segmentTurn, result error) {
	// Contention on DynamoDB: the group may have left the cursor to other processes.
	yielded := errors.Is(result, errYielded)
	if yielded && turn.first != nil {
		g.fail(g.s.flushLeafClaims(ctx, turn)) // the yielded update would have counted them for the in-flight limit
	}
	sorted := g.sorts() && (g.triedDistribution || g.followsDistribution(turn)) // only the sort knows whether its backlog is blocked
	if (yielded || g.conflicts >= conflictsBeforeYield) && !sorted {
		g.reportSaturation(ctx, turn)
	}
	if turn.fullOfRetries && turn.first != nil {
		g.s.Catalog.ReportThrottling(ctx, g.m, &meta.HotPartition{PK: turn.first.Key().PK})
	}

	if turn.scanIncomplete && turn.progressed { // the scan stopped at a limit that the next one will get past
		g.leaveUnfinished()
	}

	// Expiry: the messages that the scans have skipped are counted for the diagnosis.
	g.s.storeExpired(ctx, g.sub, turn.view, turn.expired)
	turn.expired = nil
}

// claimWithinRate runs claimCursor with the tokens that the subscription's rate limits have left.
func (g *claimGroup) claimWithinRate(ctx context.Context, turn *segmentTurn) error {
	if g.sub.RateLimit.IsSet() { // claims from different segments would conflict on the one bucket
		unlock, err := g.s.rateLocks.Lock(ctx, string(g.sub.ID))
		if err != nil {
			return meta.Canceled(ctx, "claim")
		}
		defer unlock()
	}
	contender, attemptCtx := g.s.Cursors.NewContender("claim", turn.seg.ID), ctx
	defer contender.Reset()
	for {
		wanted := g.MessagesLeft
		switch err := g.claimAllowance(attemptCtx, turn); {
		case errors.Is(err, errTokensTaken): // not counted in g.conflicts, because more segments would not help
			keys := slices.Compact(append([]meta.Key{record.CursorKey(g.sub.ID, turn.seg.ID)}, g.contested...))
			attemptCtx, turn.first, err = contender.AwaitRecord(ctx, turn.first, keys...)
			if contender.Exhausted() {
				g.noteDue(g.s.Clock.Millis() + 1) // other claims are using the tokens, which is no failure
				return nil
			}
			if err != nil {
				return err
			}
		case err != nil, !turn.allowance.Truncated, g.Satisfied(), g.MessagesLeft == wanted, turn.deadline.Passed():
			return err
		}
	}
}

// claimAllowance makes one attempt, with a new snapshot of the buckets.
func (g *claimGroup) claimAllowance(ctx context.Context, turn *segmentTurn) error {
	turn.allowance, turn.ancestors = g.s.Rates.NewAllowance(g.sub), cursors.Ancestors{}
	if !g.sub.RateLimit.IsSet() {
		return g.claimCursor(ctx, turn)
	}
	tokens, _, err := turn.allowance.Available(ctx, ratelimit.Total, nil)
	if tokens > 0 {
		// Reducing the budget, instead of ending the scan, keeps the shares of retries, leaves and new messages.
		withheld := max(0, g.MessagesLeft-tokens)
		g.MessagesLeft -= withheld
		err = g.claimCursor(ctx, turn)
		g.MessagesLeft += withheld
	}
	g.noteRateLimit(turn.allowance.EmptyUntil(ratelimit.Total))
	return err
}
