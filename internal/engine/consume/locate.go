package consume

import (
	"context"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// tidy splits a record that an update of a claim has left too large, and removes a leaf of which everything is done. What it does
// not get done a claim does later.
func (s *Service) tidy(ctx context.Context, sub *record.Subscription, before, after *record.Cursor) {
	switch {
	case before == nil || after == nil:
	case after.Leaf != "" && after.Due(sub) == 0:
		if last, err := s.endLeaf(ctx, after.Subscription, after.Segment, after.Chain(), after); err == nil && !last {
			_, _ = s.Meta.Apply(ctx, s.putDue(after, s.turnAt(sub, 1))) // the next messages of the key may be claimed now
		}
	case after.Leaf != "" && sub.TracksKeys():
		_, _ = s.Meta.Apply(ctx, s.putDue(after, s.turnAt(sub, after.Due(sub))))
	case sub.TracksKeys():
	case after.EstimatedSize()/s.MaxCursorBytes > max(1, before.EstimatedSize()/s.MaxCursorBytes): // of many who see it, one acts
		s.split(ctx, sub, after)
	}
}

// actOn carries out an action on a group in each record of the cursor that has some of its messages: mostly one. before is a record
// that had the claim, if one did.
func (s *Service) actOn(ctx context.Context, g *group, act action) (before *record.Cursor, acted []record.OffsetRange, err error) {
	id := cursorID{g.sub.ID, g.seg.ID}
	end := s.known.split(id, 0)
	first := g.ranges[len(g.ranges)-1].Hi > end || g.sub.TracksKeys() // not all of it is known to be in leaves
	if first {
		before, acted, err = act(ctx, g)
		if err != nil || before == nil || before.Leaves.End <= g.ranges[0].Lo {
			return before, acted, err
		}
		end = s.known.split(id, before.Leaves.End)
	}
	// What the first record has as done below end may be in a leaf.
	low, held := []record.OffsetRange{{Lo: 0, Hi: end}}, heldBy(before, g.claim)
	inFirst := union(acted)
	acted = append(without(inFirst, low), within(inFirst, held)...)
	rest := without(within(g.ranges, low), held)
	for tries := 0; len(rest) > 0 && tries < maxTries; {
		leaf, window, err := s.leafWith(ctx, g, rest[0], end)
		if err != nil {
			return before, acted, err
		}
		if leaf == nil { // all of it is done, which the first record says too
			if !first {
				first = true
				if before, inFirst, err = act(ctx, g); err != nil {
					return before, acted, err
				}
				inFirst = union(inFirst)
			}
			acted = append(acted, within(inFirst, window)...)
			rest = without(rest, window)
			continue
		}
		part := *g
		part.leaf, part.held, part.ranges = leaf.Leaf, leaf.Claims[g.claim], within(rest, window)
		was, done, err := act(ctx, &part)
		if err != nil {
			return before, acted, err
		}
		if was == nil || was.Leaves != leaf.Leaves { // it was removed or split since it was found
			tries++
			continue
		}
		if was.Claims[g.claim].Attempt != 0 {
			before = was
		}
		acted = append(acted, within(union(done), window)...)
		rest = without(rest, window)
	}
	return before, acted, nil
}

// leafWith finds the leaf that has the first message of r, and the messages that it speaks for. Without a leaf these are done.
func (s *Service) leafWith(ctx context.Context, g *group, r record.OffsetRange, end queue.Offset) (*record.Cursor, []record.OffsetRange, error) {
	if g.sub.TracksKeys() {
		return s.keyLeafWith(ctx, g, r.Lo)
	}
	leaf, err := s.firstLeaf(ctx, record.LeafOf(g.sub.ID, g.seg.ID, "", r.Lo))
	if err != nil {
		return nil, nil, err
	}
	if leaf != nil && leaf.LeafRange().Hi > r.Lo {
		return leaf, []record.OffsetRange{{Lo: r.Lo, Hi: leaf.LeafRange().Hi}}, nil
	}
	window := record.OffsetRange{Lo: r.Lo, Hi: r.Lo + 1}
	if r.Len() > 1 {
		next, err := s.firstLeaf(ctx, record.FirstLeaf(g.sub.ID, g.seg.ID, "", r.Lo))
		if err != nil {
			return nil, nil, err
		}
		if window.Hi = end; next != nil {
			window.Hi = next.LeafRange().Lo
		}
	}
	return nil, []record.OffsetRange{window}, nil
}

// keyLeafWith is leafWith where the order of keys is kept: the message's key says where its leaf is.
func (s *Service) keyLeafWith(ctx context.Context, g *group, off queue.Offset) (*record.Cursor, []record.OffsetRange, error) {
	one := []record.OffsetRange{{Lo: off, Hi: off + 1}}
	var chain record.Chain
	k := newScan(s.view(g.m, g.seg, s.Clock.Millis()), 0, limits{messages: 1})
	err := k.eachKey(ctx, one, func(_ queue.Offset, keys []keyHash) { chain = chainOf(keys[0], off) })
	if err != nil || chain == "" { // truncated
		return nil, one, err
	}
	leaf, err := s.firstLeaf(ctx, record.LeafOf(g.sub.ID, g.seg.ID, chain, off))
	if err != nil || leaf == nil || leaf.LeafRange().Hi <= off {
		return nil, one, err
	}
	return leaf, union(append(one, heldBy(leaf, g.claim)...)), nil
}
