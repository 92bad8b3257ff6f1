package consume

import (
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file claims from a cursor whose backlog is being distributed; see claim_distribution.go.

const (
	// The next distribution begins when fewer than minSupply leaves have messages.
	minSupply = cursors.DistributedLeaves * 7 / 8
	// It follows the last one after minRefillPause, and refillPausePerLeaf for each of those leaves.
	minRefillPause     = 100 * time.Millisecond
	refillPausePerLeaf = 10 * time.Millisecond
)

// followsDistribution reports whether the group claims with claimDistributed.
func (g *claimGroup) followsDistribution(turn *segmentTurn) bool {
	state := g.distributionState(turn)
	return state == record.DistributionBegun && g.respectsLease() && !turn.scansDespiteLease ||
		state == record.DistributionWritten && g.supportsDistribution()
}

// respectsLease reports whether the group leaves the first record to a process that distributes, or moves a backlog to chains.
func (g *claimGroup) respectsLease() bool { return g.supportsDistribution() || g.chainsBacklogs() }

// seeksQuietKeys reports whether a fair claim visits the first record after all. New messages must not wait behind a deferred flood that has
// been distributed, so about ten claims a second do. With ordering, a flood is in a chain instead.
func (g *claimGroup) seeksQuietKeys(turn *segmentTurn) bool {
	const interval = 100 * time.Millisecond
	cur := turn.first
	if !cursors.FairWithoutChains(g.sub) || cur.Leaves.Distribution.State != record.DistributionWritten || g.now.Sub(cur.LastClaim) < interval {
		return false
	}
	unseen := maxNewMessages(turn.view, cur)
	return unseen > 0 && (unseen < g.minBacklog() || slices.ContainsFunc(cur.Retries, cursors.IsDeferred))
}

// claimDistributed claims from the leaves. It returns errDistribute if they are running out. Unless it returns done, the first record may
// have messages that are too few to distribute.
func (g *claimGroup) claimDistributed(ctx context.Context, turn *segmentTurn) (done bool, err error) {
	wanted := g.MessagesLeft
	g.incomplete = true
	if leaves := turn.first.Leaves; leaves.End != 0 {
		g.s.cache.noteLeaves(cursorID{g.sub.ID, turn.seg.ID}, leaves)
		g.now = max(g.now, g.s.Clock.Millis()) // the leaves may be newer than the pass
		if turn.inFlightElsewhere, err = g.inFlightInLeaves(ctx, turn); err == nil {
			err = g.claimFromAckedLeaf(ctx, turn)
		}
		if err == nil && !g.Satisfied() {
			turn.checksSupply = true
			err = g.claimDueLeaves(ctx, turn)
		}
		if err != nil {
			return true, err
		}
	}
	if g.MessagesLeft < wanted {
		return true, g.s.flushLeafClaims(ctx, turn)
	}
	state := g.distributionState(turn)
	g.distributionPending = state == record.DistributionBegun && (!g.sub.TracksKeys() || g.awaitsChaining(turn)) ||
		state == record.DistributionWritten && g.isDistributable(ctx, turn.view, turn.first)
	if g.distributionPending && g.sub.OrderedByKey() && maxNewMessages(turn.view, turn.first) > 0 {
		g.unreached = turn.seg.ID
	}
	return g.distributionPending || state == record.DistributionBegun, nil
}

// claimFromAckedLeaf claims from a leaf that holds messages which the request acknowledges, so that one update does both. A leaf's last
// messages are left to a claim that comes through the index, because that one renews its entry.
func (g *claimGroup) claimFromAckedLeaf(ctx context.Context, turn *segmentTurn) error {
	const maxLookups = 3
	if len(g.acks) == 0 || !cursors.MayHaveShards(g.sub, turn.first.Leaves) {
		return nil
	}
	search := cursors.LeafSearch{Map: g.m, Subscription: g.sub, Segment: turn.seg}
	tried := make(map[queue.ClaimID]bool)
	for _, r := range g.acks[0].receipts {
		if r.Segment != turn.seg.ID || tried[r.Claim] || len(tried) == maxLookups {
			continue
		}
		tried[r.Claim] = true
		leaf, _ := g.s.Cursors.GuessLeaf(ctx, search, r.Lo) // after an error, any other leaf will do
		if leaf != nil && cursors.CountDistributed(leaf) > g.MessagesLeft {
			_, err := g.claimFromLeaf(ctx, turn, leaf, 0)
			return err
		}
	}
	return nil
}

// needsRefill takes the first page of due leaves, and reports whether the group should distribute more messages before it claims.
func (g *claimGroup) needsRefill(ctx context.Context, turn *segmentTurn, due []*dueLeaf) bool {
	if !turn.checksSupply {
		return false
	}
	d, needed := turn.first.Leaves.Distribution, minSupply
	turn.checksSupply, turn.supply = false, 0
	for _, leaf := range due {
		if leaf.chain() == "" && leaf.first.At <= d.At { // if later redeliveries counted, they could starve new messages
			turn.supply += len(leaf.items)
		}
	}
	pause := minRefillPause + time.Duration(turn.supply)*refillPausePerLeaf
	if next := turn.first.Next; g.sub.OrderedByKey() && len(turn.view.CachedKeys(nil, record.OffsetRange{Lo: next - 1, Hi: next})) == 0 {
		needed, pause = needed/2, 2*pause // the process of the last distribution goes first, because it knows the keys
	}
	return d.State == record.DistributionWritten && turn.supply < needed && g.now.Sub(d.At) >= pause &&
		g.mayDistribute() && g.isDistributable(ctx, turn.view, turn.first)
}

// sparesFirstRecord reports whether an ordered claim leaves no share to the first record after a distribution has lapsed. A scan there reads all
// shards, which would slow down a store that is slow already. Some claims still share, so that redeliveries starve no new message.
func (g *claimGroup) sparesFirstRecord(turn *segmentTurn) bool {
	const oneIn = 8
	l := turn.first.Leaves
	return cursors.HasDistributedKeys(g.sub, l) && l.Distribution.State != record.DistributionAbandoned && g.s.random(oneIn) > 0
}

// leavesRenewalToOthers reports whether a claim that has found a distributed leaf exhausted leaves its index entry alone. The claim that took
// the last messages is probably renewing it, and many others are about to. A few do, in case that one has failed.
func (g *claimGroup) leavesRenewalToOthers(turn *segmentTurn, d *dueLeaf, leaf *record.Cursor) bool {
	const oneIn = 8
	return d.first.At == leaf.Leaves.Distribution.At && g.followsDistribution(turn) && g.s.random(oneIn) > 0
}

// precedesDistribution reports whether an index entry is ahead of distributed leaves, although its leaf became due after them.
func (turn *segmentTurn) precedesDistribution(entry *record.LeafDue, due queue.Millis) bool {
	at := turn.first.Leaves.Distribution.At
	return entry.At <= at && at < due
}

// distributedSegments returns the indexes of the segments in which this process has just seen a distribution.
func (c *claimPass) distributedSegments(segs []*record.Segment) (indexes []int) {
	for i, seg := range segs {
		d := c.s.cache.noteLeaves(cursorID{c.sub.ID, seg.ID}, record.Leaves{}).Distribution
		if d.State == record.DistributionWritten && c.now.Sub(d.At).Abs() < cursors.DistributionTime/2 {
			indexes = append(indexes, i)
		}
	}
	return indexes
}

// leafClaimsToAdd returns how much to add to the first record's LeafClaims for messages that were claimed from a leaf. A distribution has
// added the counted ones in advance, and the same update has finished acked others.
func (g *claimGroup) leafClaimsToAdd(turn *segmentTurn, claimed, counted, acked int) int {
	const oneIn, minHeadroom = 16, 8192
	switch {
	case g.now.Sub(turn.first.LastClaim) >= cursors.DistributionTime: // the update has to renew LastClaim
		return claimed
	case !g.followsDistribution(turn) && !g.sharesChains(turn) && !g.ownsChains() || claimed > maxClaimSize || g.sub.MaxInFlight-turn.inFlightElsewhere < minHeadroom:
		return claimed - counted
	case g.s.random(oneIn) == 0:
		// Far below the in-flight limit, a sample of the redeliveries stands for all. It counts double, because too high a number
		// only makes claims count the leaves sooner.
		return 2 * oneIn * max(0, claimed-counted-acked)
	}
	return 0
}

// countDistributed counts the messages that a group's plan claims for the first time since their distribution.
func (p *plan) countDistributed() (n int) {
	if p.cur.Leaf == "" {
		return 0
	}
	for _, member := range p.members {
		for i := range member.claims {
			pc := &member.claims[i]
			for j := range pc.runs {
				for _, retry := range pc.retriesFor(pc.runs[j].OffsetRange) {
					if p.cur.Leaves.Distribution.Marks(retry) {
						n += retry.Len()
					}
				}
			}
		}
	}
	return n
}
