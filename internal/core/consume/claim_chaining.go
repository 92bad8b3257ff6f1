package consume

import (
	"context"
	"errors"
	"time"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file moves a backlog whose keys are blocked to chains, on DynamoDB (docs/internals/ordering.md#blocked-backlogs).
//
// While such a backlog is in the first record or beyond it, every poll has to scan it and to look up its keys. Splits of that record would
// cancel each other, and lose to claims. So one process at a time takes the lease of a distribution, and moves the whole backlog.

// knownKeysLead is how long the next turn is left to processes that have cached the backlog's keys, which take up to a second to read.
const knownKeysLead = 600 * time.Millisecond

// errStalled interrupts a claim, so that it moves the backlog to chains.
var errStalled = errors.New("the backlog has to move to chains")

// chainsBacklogs reports whether the request takes part in moving a blocked backlog to chains. Claims under a rate limit wait for its
// buckets instead, and a selector passes over messages that are not blocked.
func (r *claimRequest) chainsBacklogs(s *Service, sub *record.Subscription) bool {
	return s.TuneForDynamoDB && sub.TracksKeys() && !sub.HasRateLimit() && r.selector == nil && !r.drainOnly
}

func (g *claimGroup) chainsBacklogs() bool { return g.firstRequest.chainsBacklogs(g.s, g.sub) }

// competesForChains reports whether the request is one of many, each in its own process, that claim from those chains. A trigger claims from one process.
func (g *claimGroup) competesForChains() bool {
	return g.chainsBacklogs() && !g.sub.Policy().Dispatched
}

// mayChain allows one turn for each group. Large claims are few, and get through a backlog by themselves.
func (g *claimGroup) mayChain() bool {
	return g.chainsBacklogs() && !g.triedChaining && g.claimSize() <= maxClaimSize && g.now >= g.sub.ChainsFrom
}

// stalls returns admission.KeyState.Stalls for a scan of the first record. An ordered backlog moves only if its jobs are slow, because all chains
// share one partition key, whereas distributions use nine.
func (p *plan) stalls() func(context.Context, []record.Chain) (bool, error) {
	if !p.attempt.mayChain || p.cur.Leaf != "" {
		return nil
	}
	return func(ctx context.Context, chained []record.Chain) (bool, error) {
		const minSlowJobs, sample = 16, 6
		distributed := p.attempt.distributed
		if len(distributed.Keys) > cursors.MaxOrderedChains {
			return false, nil
		}
		if !p.s.Cursors.WaitsForActiveKeys(p.sub) || cursors.HasSlowJobs(append([]*record.Cursor{p.cur}, distributed.Leaves...), p.pass.now, minSlowJobs) {
			return true, nil
		}
		if len(chained) < sample {
			return false, nil
		}
		leaves, err := parallel.Map(chained[:sample], func(chain record.Chain) (*record.Cursor, error) {
			return p.s.Cursors.QueryLeaf(ctx, record.FirstLeaf(p.sub.ID, p.seg.ID, chain, 0))
		})
		return err == nil && cursors.HasSlowJobs(leaves, p.pass.now, sample/3), err
	}
}

// chainBacklog takes a turn at moving the backlog, unless another process does. It updates turn.first in either case.
func (g *claimGroup) chainBacklog(ctx context.Context, turn *segmentTurn) error {
	g.triedChaining, g.conflicts, g.wastedUnits = true, 0, 0
	defer func() { g.now, turn.deadline = max(g.now, g.s.Clock.Millis()), turn.deadline.AtLeast(minTurnTime) }()
	uncontended := turn.first.Leaves.Distribution.State == 0
	if elected, err := g.beginDistribution(ctx, turn, record.DistributionAbandoned); !elected {
		return err
	}
	return g.chainWithLease(ctx, turn, uncontended)
}

// chainWithLease moves a part of the backlog, and ends the lease that turn.first shows. uncontended means that it is the cursor's first.
func (g *claimGroup) chainWithLease(ctx context.Context, turn *segmentTurn, uncontended bool) error {
	turn.view.Reset()
	lease, c := turn.first.Leaves.Distribution, g.s.Cursors.NewChaining(g.sub, turn.view)
	done, err := g.moveBacklog(ctx, turn, c)
	g.fail(err) // the claim continues, and reports this only if it finds nothing
	g.triedChaining, g.worked = true, true
	// The claims of such a scan disturb the next turn, and a short backlog will have moved in some seconds.
	turn.scansDespiteLease = uncontended || maxNewMessages(turn.view, turn.first) > cursors.MaxScanSkips/2
	if turn.first.Leaves.Distribution != lease {
		return nil
	}
	turn.first, err = c.End(ctx, turn.first, done && err == nil, uncontended)
	return err
}

// moveBacklog takes the steps of one turn, and reports whether the first record has nothing left to move.
func (g *claimGroup) moveBacklog(ctx context.Context, turn *segmentTurn, c *cursors.Chaining) (done bool, _ error) {
	if err := turn.distributed.read(ctx, g.s, g.sub, turn.view, turn.first); err != nil {
		return false, err
	}
	distributed := turn.distributed.DistributedKeys
	repeated, err := c.HasRepeatedKeys(ctx, turn.first)
	switch {
	case err != nil:
		return false, err
	case !repeated && len(distributed.Leaves) > 0: // the distributions go on
		return true, nil
	case repeated:
		if turn.first, done, err = c.MoveInFlight(ctx, turn.first, distributed); !done || err != nil {
			return false, err
		}
		turn.distributed = distributedKeys{}
		if err = g.skipNewMessages(ctx, turn); err != nil {
			return false, err
		}
	}
	turn.first, done, err = c.MoveWaiting(ctx, turn.first)
	return done, err
}

// skipNewMessages turns new messages into waiting ones, until the first record has as many as one split examines.
func (g *claimGroup) skipNewMessages(ctx context.Context, turn *segmentTurn) (err error) {
	pass := g.s.newClaimPass(&claimRequest{}, g.m, g.sub, nil)
	pass.skipsAll = true
	for range distributionAttempts {
		a := turn.attemptOnFirstRecord()
		a.deadline = cursors.DeadlineAfter(g.s.Clock, minTurnTime) // Chaining.HasRepeatedKeys has cached the keys
		p, err := pass.plan(ctx, a, turn.first, cursors.Budget{MessagesLeft: 1})
		if err != nil || !p.hasChanges() && !p.skipsUnreached {
			return err
		}
		first, written, err := p.write(ctx)
		if err != nil || first == nil {
			return err
		}
		turn.first, turn.expired = first, append(turn.expired, a.result.expired...)
		if written {
			break
		}
	}
	return nil
}

// distributionState is cursors.DistributionOf for the group, which may have to wait longer than others for a turn at moving a backlog.
func (g *claimGroup) distributionState(turn *segmentTurn) record.DistributionState {
	cur := turn.first
	state := cursors.DistributionOf(cur, g.now)
	if state != 0 || cur == nil || len(cur.Retries) == 0 || !g.competesForChains() || cursors.DistributionOf(cur, g.now.Add(-knownKeysLead)) != record.DistributionBegun {
		return state
	}
	last := cur.Retries[len(cur.Retries)-1]
	for _, off := range []queue.Offset{cur.Retries[0].Lo, cur.Retries[len(cur.Retries)/2].Lo, last.Hi - 1} {
		if len(turn.view.CachedKeys(nil, record.OffsetRange{Lo: off, Hi: off + 1})) == 0 {
			return record.DistributionBegun
		}
	}
	return 0
}

// continuesChaining reports whether the next turn at moving the backlog is due. A scan would not find that out,
// because the keys that have yet to move may have free places.
func (g *claimGroup) continuesChaining(turn *segmentTurn) bool {
	return g.mayChain() && turn.first != nil && cursors.IsChaining(turn.first, g.now)
}

// leavesSplitToChaining reports whether the first record is split only under the lease, because many processes see that it is large.
func (g *claimGroup) leavesSplitToChaining(turn *segmentTurn) bool {
	return g.chainsBacklogs() && !turn.scanIncomplete && cursors.IsChaining(turn.first, g.now)
}

// prefersChains reports whether the claims of a limited subscription should leave the first record for which they compete. The keys that this
// process has cached show whether some tenants have several jobs.
func (g *claimGroup) prefersChains(v *logview.View, cur *record.Cursor) bool {
	if !g.mayChain() || g.sub.OrderedByKey() || cur == nil || cur.Leaf != "" || cursors.DistributionOf(cur, g.now) != 0 {
		return false
	}
	var keys []logview.KeyHash
	for _, r := range cursors.UnfinishedIn(cur) {
		keys = v.CachedKeys(keys, r)
	}
	_, largest := countKeys(keys)
	return largest > 1
}
