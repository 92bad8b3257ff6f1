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

// This file keeps the functions of a large fleet from meeting at the same chains.

const (
	// maxOvertaking is how long a due chain may be overtaken by those that a request's acks unblock.
	maxOvertaking = time.Second
	// maxAckedChains limits the chains that a request visits for its acks.
	maxAckedChains = 8
	// maxLostChains is how many chains a claim may find served by others before it leaves a page of the index to them.
	maxLostChains = 2
	// dueLeavesPerReadUnit is how many entries of the index cost no more than one.
	dueLeavesPerReadUnit = 18
	// A claim leaves up to maxUnrenewed outdated entries of the index to others, except for one in renewalOneIn.
	maxUnrenewed, renewalOneIn = 8, 4
)

// competesForChains reports whether the request is one of many, each in its own process, that claim from chains. A trigger claims from one process.
func (g *claimGroup) competesForChains() bool { return g.sorts() && !g.sub.Policy().Dispatched }

// sharesChains reports whether processes have competed for the cursor, so that they probably do for its chains too.
func (g *claimGroup) sharesChains(turn *segmentTurn) bool {
	return g.competesForChains() && turn.first.Leaves.Distributed()
}

// addAckedChains adds the chains of the piggybacked acks to the first page of due leaves. One update then acknowledges a message and claims the
// next one of its key, and no other process learns that the place was free. They come last if another chain has waited for its turn.
func (g *claimGroup) addAckedChains(ctx context.Context, turn *segmentTurn, due []*dueLeaf) []*dueLeaf {
	if turn.visitedAckedChains || !g.sharesChains(turn) && !g.ownsChains() || g.sub.Policy().CountsOutcomes {
		return due
	}
	turn.visitedAckedChains = true
	waited := slices.ContainsFunc(due, func(d *dueLeaf) bool { return cursors.Waited(g.sub, d.first, g.now) > maxOvertaking })
	var acked []*dueLeaf
	for _, chain := range g.ackedChains(ctx, turn) {
		i := slices.IndexFunc(due, func(d *dueLeaf) bool { return d.chain() == chain })
		switch {
		case i < 0:
			acked = append(acked, &dueLeaf{first: &record.LeafDue{Subscription: g.sub.ID, Segment: turn.seg.ID, At: g.now, Leaf: string(chain)}})
		case !waited:
			acked = append(acked, due[i])
			due = slices.Delete(due, i, i+1)
		}
	}
	if waited {
		return append(due, acked...)
	}
	return append(acked, due...)
}

func (g *claimGroup) ackedChains(ctx context.Context, turn *segmentTurn) (chains []record.Chain) {
	search := cursors.LeafSearch{Map: g.m, Subscription: g.sub, Segment: turn.seg}
	for _, acks := range g.acks {
		for i, r := range acks.receipts {
			if r.Segment != turn.seg.ID || acks.done[i] || r.Lo >= turn.first.Leaves.End || turn.first.Claims[r.Claim].Holds(r.Lo) {
				continue
			}
			chain, err := g.s.Cursors.ChainAt(ctx, search, r.Lo)
			if err != nil || len(chains) == maxAckedChains*len(g.members) { // an ordinary ack follows, and reports any error
				return chains
			}
			if !slices.Contains(chains, chain) {
				chains = append(chains, chain)
			}
		}
	}
	return chains
}

// staysInIndex reports whether a chain that was visited only for the sake of acks needs no new index entry. It has one that is no later
// than wasDue, or than the expiry of the acknowledged claims, so the visit must have refilled its places with claims that expire after both.
func (g *claimGroup) staysInIndex(v *chainVisit, wasDue queue.Millis) bool {
	if v.MayBeEmpty || len(v.Finished) > 0 || v.DueAt <= g.now || v.DueAt < wasDue {
		return false
	}
	return !slices.ContainsFunc(g.members, func(c *claimPass) bool {
		return g.sub.RedeliverAt(1, record.Part{Expires: g.now.Add(c.req.visibilityTimeout(g.sub))}) < g.ackedDue
	})
}

// leavesEntryToOthers reports whether a claim that has found nothing in a chain leaves its outdated index entry alone. Many claims see that entry
// at once, and a read costs a tenth of replacing it in vain. lost is set if another claim has just taken the messages, and will replace it.
func (g *claimGroup) leavesEntryToOthers(ctx context.Context, turn *segmentTurn, d *dueLeaf, lost bool) bool {
	if !g.sharesChains(turn) || d.chain() == "" {
		return false
	}
	sealed := turn.seg.Sealed != 0 || turn.view.Head != nil && turn.view.Head.Sealed
	// The entry of an empty chain keeps the segment from being drained. If a failure has left its mark too, that blocks an ordered key.
	blocks := g.sub.OrderedByKey() && (len(turn.first.Retries) > 0 || claimplan.MaxNewMessages(turn.view, turn.first) > 0)
	awaited := d.leaf == nil && (sealed || blocks)
	if !lost && !awaited && turn.emptyLeaves < maxUnrenewed && g.s.random(renewalOneIn) > 0 {
		return true
	}
	if !lost {
		_, err := g.s.Meta.Get(ctx, d.first.Key())
		lost = queue.Is(err, queue.KindNotFound)
	}
	if lost {
		turn.lostChains++
	}
	return lost
}

// leavePageToOthers follows a page of the index on which other claims were ahead. It returns a larger size for the next page, so that they meet
// less often there. If no page follows and the group has found nothing, it counts as surplus.
func (g *claimGroup) leavePageToOthers(turn *segmentTurn, size int, backlogged bool) int {
	const growth, maxSize = 4, 16 * dueLeavesPerReadUnit
	turn.lostChains = 0
	if !backlogged && !g.hasMessages() {
		g.outpacedBy = max(g.outpacedBy, manyClaims)
	}
	return min(growth*size, maxSize)
}
