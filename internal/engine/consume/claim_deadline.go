package consume

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/cursors"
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
)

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

// noteProgress records work in a segment that the next pass need not repeat.
func (pr *progress) noteProgress(cand *candidate) { cand.progressed, pr.worked = true, true }

// noteIncompleteScan leaves the pass unfinished if the segment's last scan stopped at a limit that the next one will get past.
func (pr *progress) noteIncompleteScan(cand *candidate) {
	if cand.scanIncomplete && cand.progressed {
		pr.leaveUnfinished()
	}
}

// hasMore reports whether another pass may find messages without waiting.
func (c *claimPass) hasMore() bool { return c.SkipLimitReached() || c.unfinished && !c.atRateLimit }

// splitFirstRecord splits the cursor's first record if it is too large.
func (g *claimGroup) splitFirstRecord(ctx context.Context, cand *candidate) (err error) {
	clock := g.s.Clock
	o := cursors.SplitOptions{Deadline: cand.deadline, EmptyUntil: cand.keyEmptyUntil}
	if !cand.scanIncomplete { // otherwise only a split lets the scan get further
		o.BacklogDeadline = cursors.DeadlineAfter(clock, backlogSplitTime-g.splitTime)
	}
	began, before := clock(), cand.cur.Leaves
	cand.cur, g.now, err = g.s.Cursors.SplitFirstRecord(ctx, g.sub, cand.view, cand.cur, g.now, o)
	if cand.cur.Leaves != before {
		g.splitTime += clock().Sub(began)
		g.noteProgress(cand)
	}
	return err
}
