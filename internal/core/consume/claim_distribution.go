package consume

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/claimplan"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file lets many processes share the backlog of one segment on DynamoDB.
//
// Claims from one record conflict, because they all want its next messages. So one of them distributes: it selects messages as a large
// claim would, and moves them to many leaves. Each claim then picks one of those at random (claim_distributed.go).
//
// One record serves about a hundred claims a second at best. The leaves are spread over eight shards, because the write units of
// one partition key would end at about 650 jobs a second. Code that lists leaves by offset must therefore use record.Leaves.In,
// which merges the shards. A subscription without competing workers pays nothing, however large its backlog.
//
// Rejected alternatives:
//   - Splitting a segment when its backlog grows. That does nothing for a replay or a burst, and a forgotten subscription would
//     make its topic pay for the segments.
//   - Advancing Next without a condition on its value. That cannot apply ordering, filters or byte limits.
//   - Letting workers claim more than they can start. SQS clients cannot, and slow jobs would wait at busy workers.

const (
	// A leaf serves claimsPerLeaf claims, which share the eight write units of creating, indexing and deleting it. A short backlog must
	// suffice for minDistributedLeaves leaves of minClaimsPerLeaf.
	claimsPerLeaf        = 16
	minClaimsPerLeaf     = 4
	minDistributedLeaves = 8
	// minCompetitors is how many claims a record must have in flight. Fewer consumers gain little, and keep their order of delivery.
	minCompetitors = 8
	// A distribution gets claimsPerLeaf only if it follows the last one within quickRefill, and otherwise minClaimsPerLeaf. So it never
	// holds more than some seconds of work, behind which redeliveries wait.
	quickRefill = 3 * time.Second
	// minClaimSize is the least size that is assumed of claims, because it varies with a worker's free handlers. Claims above
	// maxClaimSize are too few to need a distribution.
	minClaimSize, maxClaimSize = 2, 64
	// maxDistributedRanges bounds the size of the leaves if the messages are scattered. The first record gets as many skipped ranges.
	maxDistributedRanges = 24 * cursors.DistributedLeaves
	// distributionAttempts allows for the claims and acks that were under way when the distribution began.
	distributionAttempts = 6
	// distributionScanTime keeps the other claims from waiting long for a selection.
	distributionScanTime = 500 * time.Millisecond
	// triggerScanTime replaces it for a trigger. Whatever its scan does not reach costs each chain another write.
	triggerScanTime = cursors.DistributionLease / 2
)

// distributionState is the part of a segmentTurn that concerns distributions.
type distributionState struct {
	// contended is the leaf for which claims compete, or nil for the first record. claimFromLeafWith sets it.
	contended *record.Cursor
	// claimsPerLeaf is the size of the distribution. distribute sets it.
	claimsPerLeaf int
	// supply counts the due leaves up to those of the latest distribution. claimDistributed sets checksSupply, and needsRefill clears it
	// when it counts them.
	supply       int
	checksSupply bool
	// shared is filled by the first plan or sort that needs it.
	shared claimplan.SharedCache
}

// supportsDistribution excludes the claims that would gain nothing: a rate limit has a record of its own for which they compete, and
// a trigger claims from one process.
func (g *claimGroup) supportsDistribution() bool {
	return g.sorts() || g.s.TuneForDynamoDB && !g.sub.TracksKeys() && !g.sub.HasRateLimit() && !g.sub.Policy().Dispatched && g.firstRequest.selector == nil
}

// mayDistribute allows one attempt for each group, and none once it has messages, because their visibility timeout is running.
func (g *claimGroup) mayDistribute() bool { return !g.triedDistribution && !g.hasMessages() }

func (g *claimGroup) claimSize() int { return max(g.firstRequest.limits.MessagesLeft, minClaimSize) }

func (g *claimGroup) minBacklog() int { return minDistributedLeaves * minClaimsPerLeaf * g.claimSize() }

// hasOnlySmallClaims reports whether many consumers are taking few messages each from a record, which may be nil. A request's own size does not
// show that, because a fast consumer begins with small claims too. Large claims would have to visit many leaves.
func (s *Service) hasOnlySmallClaims(cur *record.Cursor) bool {
	if cur == nil {
		return false
	}
	competitors := 0
	for id, claim := range cur.Claims {
		if rangeset.Len(cursors.HeldBy(cur, id)) > maxClaimSize {
			return false
		}
		if claim.Attempt == 1 { // one response can have many claims of redeliveries
			competitors++
		}
	}
	return competitors >= *s.MinCompetitors
}

// isDistributable reports whether a record, which may be nil, has enough messages for a distribution, and nothing else prevents one.
func (g *claimGroup) isDistributable(ctx context.Context, v *logview.View, cur *record.Cursor) bool {
	if cur == nil || !g.supportsDistribution() {
		return false
	}
	if g.sorts() && isSorted(cur, g.now) { // no other claim scans the record
		return g.hasSlowJobs() && v.LoadHead(ctx) == nil && (v.CountFrom(cur.Next) > 0 || len(cur.Retries) > 0 || len(cur.Claims) > 0)
	}
	if g.claimSize() > maxClaimSize || g.sub.MaxInFlight < 2*g.minBacklog() {
		return false
	}
	backlog := 0
	for _, r := range cur.Retries {
		if cursors.IsDeferred(r) || cur.Leaf == "" && r.NotBefore <= g.now {
			backlog += r.Len()
		}
	}
	if cur.Leaf != "" { // a flood that fairness has deferred
		return !g.sub.TracksKeys() && backlog >= g.minBacklog()
	}
	return (g.sorts() || cursors.DistributionOf(cur, g.now) != record.DistributionAbandoned) && v.LoadHead(ctx) == nil &&
		backlog+v.CountFrom(cur.Next) >= g.minBacklog()
}

// isSorted reports whether a recent distribution has left the first record to further ones.
func isSorted(first *record.Cursor, now queue.Millis) bool {
	state := cursors.DistributionOf(first, now)
	return state == record.DistributionWritten || state == record.DistributionSorting
}

// distribute makes a distribution, unless another process does. It updates turn.first in either case.
func (g *claimGroup) distribute(ctx context.Context, turn *segmentTurn) error {
	g.triedDistribution, g.conflicts, g.wastedUnits = true, 0, 0
	defer func() { g.now, turn.deadline = max(g.now, g.s.Clock.Millis()), turn.deadline.AtLeast(g.turnTime()) }()
	if !g.sorts() {
		g.reportSaturation(ctx, turn)
	}
	previous := cursors.DistributionOf(turn.first, g.now)
	turn.claimsPerLeaf = minClaimsPerLeaf
	if previous == record.DistributionWritten && g.now.Sub(turn.first.Leaves.Distribution.At) < quickRefill {
		turn.claimsPerLeaf = claimsPerLeaf
	}
	before := turn.first
	if elected, err := g.beginDistribution(ctx, turn); !elected {
		return err
	}
	defer g.sweepLeaves(ctx, turn, before)
	lease := turn.first.Leaves.Distribution
	var err error
	for range distributionAttempts {
		turn.deadline = cursors.DeadlineAfter(g.s.Clock, distributionScanTime)
		turn.view.Reset()
		if g.sorts() {
			err = g.attemptSort(ctx, turn, previous)
		} else {
			err = g.attemptDistribution(ctx, turn)
		}
		if _, conflict := meta.AsConditionFailed(err); !conflict {
			break
		}
		if err = g.rereadFirstRecord(ctx, turn); err != nil || turn.first.Leaves.Distribution != lease {
			break
		}
	}
	if _, conflict := meta.AsConditionFailed(err); !conflict || turn.first.Leaves.Distribution == lease {
		g.fail(err) // the claim continues, and reports this only if it finds nothing
	}
	if turn.first.Leaves.Distribution != lease {
		return nil
	}
	// If a refill fails, claims stay away from the first record while they have leaves, or while their scans would add to an overload.
	state := record.DistributionAbandoned
	if previous == record.DistributionWritten && (turn.supply >= minDistributedLeaves || queue.Is(err, queue.KindThrottled)) {
		state = previous
	}
	turn.first, _, err = g.s.Cursors.SetDistribution(ctx, turn.first, state)
	return err
}

// beginDistribution takes the lease, unless another distribution has begun since the pass did, or has just been abandoned.
func (g *claimGroup) beginDistribution(ctx context.Context, turn *segmentTurn) (elected bool, err error) {
	seen := turn.first.Leaves.Distribution
	if err := g.rereadFirstRecord(ctx, turn); err != nil { // many claims get here together, and a read is cheaper than a failed write
		return false, err
	}
	state := cursors.DistributionOf(turn.first, g.s.Clock.Millis())
	mayFollow := state == record.DistributionWritten || g.sorts() && state != record.DistributionBegun
	if turn.first.Leaves.Distribution != seen || state != 0 && (!mayFollow || seen.At > g.now) {
		return false, nil
	}
	turn.first, elected, err = g.s.Cursors.SetDistribution(ctx, turn.first, record.DistributionBegun)
	return elected, err
}

func (g *claimGroup) rereadFirstRecord(ctx context.Context, turn *segmentTurn) error {
	first, err := g.s.Cursors.Read(ctx, turn.first.Key())
	turn.first = cmp.Or(first, turn.first) // if the cursor has been deleted, the next update fails
	return err
}

// attemptDistribution plans and writes a distribution. Without an error, it writes none only if there are too few messages.
func (g *claimGroup) attemptDistribution(ctx context.Context, turn *segmentTurn) (err error) {
	source := turn.attemptForDistribution()
	if turn.contended != nil {
		source.cur, err = g.s.Cursors.Read(ctx, turn.contended.Key())
		if source.cur == nil {
			return err
		}
	}
	plan, ok, err := g.planDistribution(ctx, source, g.distributionLimit(turn), g.minBacklog()/2)
	if !ok {
		return err
	}
	plan.First = turn.first
	first, err := g.s.Cursors.Distribute(ctx, g.sub, plan)
	if err != nil {
		return err
	}
	turn.first = first
	turn.expired = appendExpired(turn.expired, g.sub, turn.view, plan.Update.Done)
	return nil
}

func (turn *segmentTurn) attemptForDistribution() *recordAttempt {
	a := turn.attemptOnFirstRecord()
	a.Horizon = new(turn.horizon) // the claim that follows has its own lookahead
	a.inFlightElsewhere = 0       // the in-flight limit applies when the messages are claimed
	return a
}

// distributionLimit returns how many messages a distribution may move. With more of MaxInFlight, every claim would have to count those in flight.
func (g *claimGroup) distributionLimit(turn *segmentTurn) int {
	return min(cursors.DistributedLeaves*min(turn.claimsPerLeaf*g.claimSize(), record.ShardStripe), max(g.sub.MaxInFlight/4, 1))
}

// planDistribution selects the messages that a claim of limit messages would take from a record. ok is false if they are fewer than least.
func (g *claimGroup) planDistribution(ctx context.Context, source *recordAttempt, limit, least int) (d cursors.DistributionPlan, ok bool, _ error) {
	pass := g.s.newClaimPass(&claimRequest{}, g.m, g.sub, nil)
	pass.distributes = true
	scanTime := distributionScanTime
	if g.sub.Policy().Dispatched {
		scanTime = triggerScanTime
	}
	for limit >= least {
		source.Deadline = cursors.DeadlineAfter(g.s.Clock, scanTime)
		pass.MessagesLeft = limit
		p, err := pass.plan(ctx, source, source.cur, limit)
		if err != nil {
			return d, false, err
		}
		d = p.asDistribution()
		selected := limit - p.MessagesLeft
		if selected < least || len(p.view.AgedIn(p.update.Done)) > 0 {
			break // only an ordinary claim counts aged messages
		}
		if len(d.Messages) <= maxDistributedRanges && (g.sorts() || len(d.Update.AddRetries) <= maxDistributedRanges) {
			evenShare := (selected + cursors.DistributedLeaves - 1) / cursors.DistributedLeaves
			d.PerLeaf = max(evenShare, min(g.claimSize(), maxClaimSize), min(minClaimsPerLeaf*g.claimSize(), selected/minDistributedLeaves))
			return d, true, nil
		}
		limit = selected / 2
	}
	return d, false, nil
}

// asDistribution replaces the plan's claims by the retries that they would become if they were undone.
func (p *plan) asDistribution() cursors.DistributionPlan {
	d := cursors.DistributionPlan{Source: p.cur, Update: p.update}
	for i := range p.claims {
		pc := &p.claims[i]
		d.Update.Add = slices.DeleteFunc(d.Update.Add, func(c record.Claim) bool { return c.ID == pc.Claim.ID })
		d.Messages = append(d.Messages, pc.PreviousState()...)
	}
	return d
}
