package consume

import (
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/claimplan"
	"github.com/spillway-mq/spillway/internal/core/cursors"
)

// This file limits the time of a pass, so that a claim returns within a second after its wait whatever the backlog.
//
// A pass consists of steps: a scan, a split, a visit of some leaves. Each leaves its progress in the store or in a cache. After
// its deadline a pass starts no further step, and is incomplete. If it has no messages, a long poll starts the next pass at once,
// and any other claim responds with More.

const (
	// maxPassTime is how long a pass may start further steps.
	maxPassTime = 400 * time.Millisecond
	// minTurnTime is the time that requests get at a cursor, however long they have waited for it.
	minTurnTime = 100 * time.Millisecond
	// backlogSplitTime is how long a pass may move a backlog to chains before it scans. Scans can skip the backlog, so moving it
	// only makes later claims cheaper, and must not delay the messages of other keys.
	backlogSplitTime = 40 * time.Millisecond
	// fruitlessSearchTime is how long a search of the leaves may find nothing while other messages wait for it to end.
	fruitlessSearchTime = 50 * time.Millisecond
)

// turnTime returns the time that the group gets at a cursor, however long its requests have waited.
//
// The claims of an asynchronous trigger keep arriving while a turn moves its backlog to chains. In minTurnTime, only a few of them would
// be served before the next such turn. No client waits for them, and the dispatcher would repeat the others at once.
func (g *claimGroup) turnTime() time.Duration {
	if g.ownsChains() && g.sub.Policy().LongClaims {
		return maxPassTime
	}
	return minTurnTime
}

// outOfTime reports whether the pass must leave the remaining segments to the next one. A pass that has only found empty segments
// continues, because the next one would have to read them again.
func (c *claimPass) outOfTime() bool {
	if (c.worked || len(c.claims) > 0) && c.deadline.Passed() {
		c.leaveUnfinished()
		return true
	}
	return false
}

// leaveUnfinished records that the pass has stopped at a limit, and that the next one will get further. The caller must have made
// progress, or else a long poll would spin.
func (pr *progress) leaveUnfinished() { pr.unfinished, pr.incomplete, pr.worked = true, true, true }

// hasMore reports whether another pass may find messages without waiting.
func (c *claimPass) hasMore() bool { return c.SkipLimitReached() || c.unfinished && !c.atRateLimit }

// searchTimer decides when a search of the due leaves leaves the others to the next pass.
type searchTimer struct {
	g    *claimGroup
	turn *segmentTurn
	// fruitless is renewed with every message that the search finds.
	fruitless cursors.Deadline
	// messagesLeft and emptyLeaves are the values before the current visit.
	messagesLeft, emptyLeaves int
	// progressed is set after a visit that the next search need not repeat.
	progressed bool
}

func (g *claimGroup) newSearchTimer(turn *segmentTurn) searchTimer {
	return searchTimer{
		g: g, turn: turn, fruitless: cursors.DeadlineAfter(g.s.Clock, fruitlessSearchTime),
		messagesLeft: g.MessagesLeft, emptyLeaves: turn.emptyLeaves,
	}
}

// noteVisit is called after each leaf.
func (t *searchTimer) noteVisit() {
	if t.g.MessagesLeft < t.messagesLeft {
		t.fruitless = cursors.DeadlineAfter(t.g.s.Clock, fruitlessSearchTime)
	}
	if t.turn.emptyLeaves == t.emptyLeaves { // an empty leaf stays due
		t.progressed, t.g.worked = true, true
	}
	t.messagesLeft, t.emptyLeaves = t.g.MessagesLeft, t.turn.emptyLeaves
}

// stopsSearch reports whether the search must end before its next leaf, and then leaves the pass unfinished.
func (t *searchTimer) stopsSearch() bool {
	othersWait := t.turn.firstRecordWaits || t.g.hasMessages()
	stops := t.progressed && (t.turn.deadline.Passed() || othersWait && t.fruitless.Passed())
	if stops {
		t.turn.searchStopped = true
		t.g.leaveUnfinished()
	}
	return stops
}

// hasMessages reports whether one of the group's responses is not empty.
func (g *claimGroup) hasMessages() bool {
	return slices.ContainsFunc(g.members, func(c *claimPass) bool { return c.NonEmpty })
}

// splitFirstRecord splits the cursor's first record if it is too large.
func (g *claimGroup) splitFirstRecord(ctx context.Context, turn *segmentTurn) (err error) {
	if turn.allowance != nil && g.keepsClaimsInFirstRecord(turn) {
		return nil
	}
	if err := g.spill(ctx, turn); err != nil {
		return err
	}
	clock := g.s.Clock
	o := cursors.SplitOptions{Deadline: turn.deadline, EmptyUntil: turn.keyEmptyUntil, KeepsActiveKeys: g.s.Cursors.WaitsForActiveKeys(g.sub)}
	o.Lost, o.KeepsBacklog, o.Contested = g.yieldAfterLostWrites, g.keepsBacklog(turn), turn.contested
	if !turn.scanIncomplete { // otherwise only a split lets the scan get further
		o.BacklogDeadline = cursors.DeadlineAfter(clock, backlogSplitTime-g.splitTime)
	}
	began, before := clock(), turn.first.Leaves
	turn.first, g.now, err = g.s.Cursors.SplitFirstRecord(ctx, g.sub, turn.view, turn.first, g.now, o)
	if turn.first.Leaves != before {
		g.splitTime += clock().Sub(began)
		turn.progressed, g.worked = true, true
	}
	return err
}

// splitsAfterClaim reports whether the group splits the first record only after it has written a claim. Otherwise all processes
// that see a large record would attempt the same transaction, and each attempt blocks the claims and acks of the others.
func (g *claimGroup) splitsAfterClaim(turn *segmentTurn) bool {
	switch {
	case turn.scanIncomplete:
		return false
	case g.s.Cursors.WaitsForActiveKeys(g.sub):
		// While the cursor is throttled, no claim is recent. If new messages then had to wait for a split, none would follow.
		return claimplan.HasActiveConsumers(turn.first, g.now) || claimplan.MaxNewMessages(turn.view, turn.first) > 0
	}
	return (g.s.TuneForDynamoDB && !g.sub.TracksKeys() || g.competesForChains()) && claimplan.HasActiveConsumers(turn.first, g.now)
}
