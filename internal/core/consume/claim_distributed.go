package consume

import (
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/claimplan"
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
	return (cursors.DistributionOf(turn.first, g.now) == record.DistributionBegun || isSorted(turn.first, g.now)) && g.supportsDistribution()
}

// seeksQuietKeys reports whether a fair claim visits the first record after all. New messages must not wait behind a deferred flood that has
// been distributed, so about ten claims a second do. With ordering, a flood is in a chain instead.
func (g *claimGroup) seeksQuietKeys(turn *segmentTurn) bool {
	const interval = 100 * time.Millisecond
	cur := turn.first
	if !cursors.FairWithoutChains(g.sub) || cur.Leaves.Distribution.State != record.DistributionWritten || g.now.Sub(cur.LastClaim) < interval {
		return false
	}
	unseen := claimplan.MaxNewMessages(turn.view, cur)
	return unseen > 0 && (unseen < g.minBacklog() || slices.ContainsFunc(cur.Retries, cursors.IsDeferred))
}

// claimDistributed claims from the leaves. It returns claimplan.ErrDistribute if they are running out. Unless it returns done, the first record may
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
	} else {
		turn.checksSupply = true
		if g.needsRefill(ctx, turn, nil) {
			return true, claimplan.ErrDistribute
		}
	}
	if g.MessagesLeft < wanted {
		return true, g.s.flushLeafClaims(ctx, turn)
	}
	begun := cursors.DistributionOf(turn.first, g.now) == record.DistributionBegun
	if !begun && (!isSorted(turn.first, g.now) || !g.isDistributable(ctx, turn.view, turn.first)) {
		return false, nil
	}
	// Messages that wait for their keys may do so for long. A worker polls again anyway, and would never pause if it were told of them.
	unseen := claimplan.MaxNewMessages(turn.view, turn.first)
	g.distributionPending = !g.sub.TracksKeys() || unseen > g.claimSize() || g.firstRequest.freeSlots == nil
	if g.sub.TracksKeys() && unseen > 0 {
		g.unreached = turn.seg.ID
	}
	return true, nil
}

// claimFromAckedLeaf claims from a leaf that holds messages which the request acknowledges, so that one update does both. A leaf's last
// messages are left to a claim that comes through the index, because that one renews its entry.
func (g *claimGroup) claimFromAckedLeaf(ctx context.Context, turn *segmentTurn) error {
	const maxLookups = 3
	if len(g.acks) == 0 || !turn.first.Leaves.Sharded() {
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
	d := turn.first.Leaves.Distribution
	turn.checksSupply, turn.supply = false, 0
	for _, leaf := range due {
		if leaf.chain() == "" && leaf.first.At <= d.At { // if later redeliveries counted, they could starve new messages
			turn.supply += len(leaf.items)
		}
	}
	pause := minRefillPause + time.Duration(turn.supply)*refillPausePerLeaf
	if g.sub.TracksKeys() { // the places that acks have freed stay empty until the next sort
		pause /= 2
	}
	return isSorted(turn.first, g.now) && turn.supply < minSupply && g.now.Sub(d.At) >= pause &&
		g.mayDistribute() && g.isDistributable(ctx, turn.view, turn.first)
}

// sparesFirstRecord reports whether a claim leaves no share to the first record after a distribution has lapsed. A scan there reads all
// shards, which would slow down a store that is slow already. Some claims still share, so that redeliveries starve no new message.
func (g *claimGroup) sparesFirstRecord(turn *segmentTurn) bool {
	const oneIn = 8
	l := turn.first.Leaves
	return g.sub.TracksKeys() && l.Sharded() && l.Distribution.State != record.DistributionAbandoned && g.s.random(oneIn) > 0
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
			for j := range pc.Runs {
				for _, retry := range pc.RetriesFor(pc.Runs[j].OffsetRange) {
					if p.cur.Leaves.Distribution.Marks(retry) {
						n += retry.Len()
					}
				}
			}
		}
	}
	return n
}
