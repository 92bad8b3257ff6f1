package consume

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/admission"
	"github.com/spillway-mq/spillway/internal/core/claimplan"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file has the parts of a FIFO claim (see fifo.go in package claimplan) that concern several records, and the response.

// continueMessageGroup claims from the following leaves of a key's chain, and then from the first record, as long as one
// response holds everything that is unfinished before them. Without it a FIFO claim would switch groups at the end of
// each leaf.
func (g *claimGroup) continueMessageGroup(ctx context.Context, turn *segmentTurn, leaf *record.Cursor) (err error) {
	members := g.members
	i := slices.IndexFunc(members, func(member *claimPass) bool { return member.holdsAll(leaf) })
	if i < 0 {
		return nil
	}
	holder := members[i]
	g.members = members[i : i+1] // the other requests must not get later messages of the key
	defer func() { g.members = members }()
	ahead := 0 // the key's messages in this response, if they count against a limit
	for holder.req.isFIFO(holder.sub) && !holder.Satisfied() && leaf != nil && holder.holdsAll(leaf) {
		if limit := admission.MessagesPerKey(g.sub); limit > 0 {
			ahead += rangeset.Len(cursors.UnfinishedIn(leaf))
			if ahead >= limit {
				return nil
			}
		}
		chain := leaf.Chain()
		if leaf, err = g.s.Cursors.QueryLeaf(ctx, record.FirstLeaf(g.sub.ID, turn.seg.ID, chain, leaf.LeafRange().Hi)); err != nil {
			return err
		}
		if leaf == nil {
			return g.continueInFirstRecord(ctx, turn, holder.keyOfChain(chain), ahead)
		}
		if leaf, err = g.claimFromLeaf(ctx, turn, leaf, ahead); err != nil {
			return err
		}
	}
	return nil
}

// continueInFirstRecord claims the messages of a key that follow its last leaf.
func (g *claimGroup) continueInFirstRecord(ctx context.Context, turn *segmentTurn, key logview.KeyHash, ahead int) error {
	if key == logview.NoKey {
		return nil
	}
	a := turn.attemptOnFirstRecord()
	a.Continuation, a.Ahead = &claimplan.Continuation{Key: key, Leaves: turn.first.Leaves}, ahead
	return g.claimFirstRecord(ctx, turn, a)
}

// keyOfChain returns a chain's key if the pass has claimed a message with that key, and otherwise logview.NoKey.
func (c *claimPass) keyOfChain(chain record.Chain) logview.KeyHash {
	for i := range c.claims {
		for _, r := range c.claims[i].Runs {
			if j := slices.IndexFunc(r.Keys, func(key logview.KeyHash) bool { return cursors.ChainOf(key, 0) == chain }); j >= 0 {
				return r.Keys[j]
			}
		}
	}
	return logview.NoKey
}

// holdsAll reports whether the pass has claimed all unfinished messages of a leaf.
func (c *claimPass) holdsAll(leaf *record.Cursor) bool {
	var held []record.OffsetRange
	for i := range c.claims {
		if pc := &c.claims[i]; pc.seg.ID == leaf.Segment {
			for j := range pc.Runs {
				held = append(held, pc.Runs[j].OffsetRange)
			}
		}
	}
	return len(rangeset.Subtract(cursors.UnfinishedIn(leaf), rangeset.Union(held))) == 0
}

// sortByMessageGroup rearranges deliveries that are in offset order so that the messages of each group are adjacent. Groups
// come in the order of their first messages.
func sortByMessageGroup(deliveries []logview.Delivery, claims []plannedClaim) []logview.Delivery {
	keys := make(map[queue.MessageID]logview.KeyHash)
	for i := range claims {
		for _, r := range claims[i].Runs {
			for j, key := range r.Keys {
				keys[queue.MessageID{Segment: r.Segment, Offset: r.Lo + queue.Offset(j)}] = key
			}
		}
	}
	var groups [][]logview.Delivery
	index := make(map[segmentKey]int)
	for i := range deliveries {
		d := &deliveries[i]
		keyAt := func(j int) logview.KeyHash {
			return keys[queue.MessageID{Segment: d.Segment, Offset: d.Offset + queue.Offset(j)}]
		}
		for from, to := 0, 0; from < d.Count; from = to {
			id := segmentKey{d.Segment, keyAt(from)}
			for to < d.Count && keyAt(to) == id.key {
				to++
			}
			if _, known := index[id]; !known || id.key == logview.NoKey {
				index[id], groups = len(groups), append(groups, nil)
			}
			groups[index[id]] = d.AppendPart(groups[index[id]], from, to)
		}
	}
	return slices.Concat(groups...)
}
