package consume

import (
	"cmp"
	"context"

	"github.com/spillway-mq/spillway/internal/core/claimplan"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file is the third level of a claim (see claim.go): one record of a cursor, which is its first record or a leaf.

// recordAttempt is an attempt to claim from one record. Whoever creates it sets its fields, and the attempt itself changes only
// result, and what Source lets plans change.
type recordAttempt struct {
	claimplan.Source
	// cur is the record at the start of the attempt, or nil if the cursor does not exist yet.
	cur *record.Cursor
	// inFlightElsewhere counts the messages in flight in the cursor's other records, as of cur.
	inFlightElsewhere int
	// leafClaims is set only for a first record; see segmentTurn.attemptOnFirstRecord.
	leafClaims uint64

	result attemptResult
}

// attemptResult is what an attempt reports to its turn, even if it fails. The claims go to the requests instead.
type attemptResult struct {
	// cur is the record afterwards. It is nil for a leaf that no longer exists, and may be nil after an error. Set by end.
	cur *record.Cursor

	// claimGroup.accept sets these for a plan that was written. scanTruncated means that its scan stopped at one of its limits, so
	// that another may find more, and outgrown that it has made the record too large. countedClaims counts the messages from a leaf that
	// the first record's LeafClaims already includes.
	wrote, scanTruncated, outgrown bool
	countedClaims                  int
	// ackedInChain counts the messages that such plans have acknowledged in a chain.
	ackedInChain int
	// claimGroup.noteFindings sets these for a plan that was written or had no changes. scanIncomplete is like scanTruncated, and
	// progressed means that some of the work need not be repeated.
	scanned, scanIncomplete, progressed bool

	// addNotes sets these from the claimplan.Notes of every plan.
	fullOfRetries, stoppedInBacklog, outOfSkips, outOfTime bool
	rateDue                                                queue.Millis
	// expired are the expired messages that the updates have skipped. Set by plan.write.
	expired []logview.ExpiredRange
}

func (r *attemptResult) addNotes(n claimplan.Notes) {
	r.fullOfRetries, r.rateDue = r.fullOfRetries || n.FullOfRetries, cmp.Or(n.RateDue, r.rateDue)
	if n.Scanned {
		r.stoppedInBacklog, r.outOfSkips, r.outOfTime = n.StoppedInBacklog, n.OutOfSkips, n.OutOfTime
	}
}

func (a *recordAttempt) isLeaf() bool { return a.cur != nil && a.cur.Leaf != "" }

// inFlightOutside returns inFlightElsewhere for cur, which may be a later state of the record than a.cur. Meanwhile, other processes may
// have moved claims from a first record to leaves, or claimed from leaves. Both raise its LeafClaims.
func (a *recordAttempt) inFlightOutside(cur *record.Cursor) int {
	if cur == nil || a.isLeaf() {
		return a.inFlightElsewhere
	}
	counted := leafCount{messages: a.inFlightElsewhere}
	if a.cur != nil {
		counted.leafClaims = a.cur.LeafClaims
	}
	if a.result.wrote {
		counted.leafClaims += a.leafClaims
	}
	return counted.bound(cur)
}

// end returns the result of an attempt that leaves its record as cur.
func (a *recordAttempt) end(cur *record.Cursor) attemptResult {
	a.result.cur = cur
	return a.result
}

// claimRecord makes an attempt: it plans and writes until an update takes effect, or there is nothing to claim.
func (g *claimGroup) claimRecord(ctx context.Context, a *recordAttempt) (attemptResult, error) {
	cur, err := g.revertExpired(ctx, a.cur)
	if err != nil {
		return a.end(cur), err
	}

	// Dead letters: messages without a delivery left are moved. If that fails, they stay, and others are still claimed.
	cur, err = g.deadLetterExhausted(ctx, a, cur)
	g.fail(err)

	contender, attemptCtx := g.s.Cursors.NewContender("claim", a.Segment.ID), ctx
	defer contender.Reset()
	conflicts := g.conflicts
	for writes := 0; writes < cursors.MaxAttempts; {
		if cur == nil && a.isLeaf() {
			return a.end(nil), nil // the leaf was deleted, so all of its messages are done
		}

		// Select the messages of each request. Most empty polls end here.
		p, err := g.plan(attemptCtx, a, cur)
		if err != nil {
			return a.end(cur), err
		}
		p.stampLastClaim(g.now)
		if !p.hasChanges() {
			g.noteFindings(p)
			if g.conflicts > conflicts && !p.incomplete && !a.isLeaf() {
				g.outpacedBy = max(g.outpacedBy, len(p.cur.Claims), 1)
			}
			return a.end(p.cur), nil
		}

		// Row locks: a record that keeps conflicting is locked and planned again, unless the plan has reserved tokens.
		if a.Allowance == nil && contender.ExpectsConflict(cur) {
			if attemptCtx, cur, err = contender.LockRecord(ctx, cur); err != nil {
				return a.end(cur), err
			}
			continue
		}

		// Write the messages as claimed.
		var written bool
		if a.Allowance == nil {
			cur, written, err = p.write(attemptCtx)
		} else {
			// Rate limits: the write also takes the tokens.
			cur, written, err = g.writeWithTokens(attemptCtx, p)
		}
		if err != nil {
			return a.end(cur), err
		}
		if !written { // another process changed the record, so plan again from its current state
			g.conflicts++
			if err := g.handleConflict(ctx, p, cur); err != nil {
				return a.end(cur), err
			}
			if attemptCtx, cur, err = contender.AwaitRecord(ctx, cur, p.contested()...); err != nil {
				return a.end(cur), err
			}
			continue
		}

		g.accept(p, cur)
		g.noteFindings(p)
		if !g.scansAgain(p) {
			break
		}
		writes++
		contender.Reset()
	}
	return a.end(cur), nil
}
