package consume

import (
	"cmp"
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// takesTurns reports whether a subscription's keys wait for nothing but their own messages: chains are served in turn, and a
// segment opens key by key (docs/internals/decisions/0045).
func takesTurns(sub *record.Subscription) bool {
	return sub.TracksKeys() && (sub.Fair || !sub.OrderedByKey())
}

// window is how many unfinished messages of its key make a later one wait. Their number only falls, so a count that is out of date
// is safe, and processes need not agree on it.
func window(sub *record.Subscription) int {
	if sub.OrderedByKey() {
		return 1
	}
	return sub.MaxInFlightPerKey
}

// turnAt is the time for the LeafDue of a leaf that is due at at. Where chains take turns it goes behind those that are due.
func (s *Service) turnAt(sub *record.Subscription, at queue.Millis) queue.Millis {
	switch {
	case !takesTurns(sub):
		return at
	case sub.OrderedByKey():
		return max(at, s.Clock.Millis())
	}
	return s.Clock.Millis() // another leaf of the chain may have something
}

// claimChain is claimLeaf for chains that take turns. It goes through a key's leaves until the rest has to wait.
func (s *Service) claimChain(ctx context.Context, c *call, one *candidate, d *dueLeaf) error {
	chain, wanted := chainIn(d.of), c.messages
	ahead, err := s.inAncestors(ctx, c.sub, one.ancestors, chain)
	if err != nil {
		return err
	}
	at, err := s.claimAlong(ctx, c, one, d.leaf, ahead)
	if err != nil {
		return err
	}
	if ahead > 0 {
		at = c.now // an acknowledgement in another segment does not tell this one
	}
	if at == 0 {
		if last, err := s.endLeaf(ctx, c.sub.ID, one.seg.ID, chain, nil); err != nil || !last {
			return err
		}
		return s.forgetDue(ctx, d.records)
	}
	if at <= c.now && c.messages == wanted {
		if one.vain++; one.vain <= maxDueLeaves/2 { // it keeps its place, unless so many do that they would hide the others
			return nil
		}
	}
	if _, err := s.Meta.Apply(ctx, s.putDue(d.leaf, max(at, c.now))); err != nil {
		return err
	}
	return s.forgetDue(ctx, d.records)
}

// claimAlong claims from a leaf, which has so many messages of its key ahead of it, and from those after it. at is when they have more;
// 0 if none is left.
func (s *Service) claimAlong(ctx context.Context, c *call, one *candidate, leaf *record.Cursor, ahead int) (at queue.Millis, err error) {
	for most := window(c.sub); leaf != nil && ahead < most; {
		next := record.FirstLeaf(c.sub.ID, one.seg.ID, leaf.Chain(), leaf.LeafRange().Hi)
		if !c.satisfied() {
			if leaf, err = s.claimIn(ctx, c, one, leaf, ahead); err != nil {
				return 0, err
			}
		}
		if n := sum(undone(leaf)); n > 0 {
			due := dueWithin(c.sub, leaf, most-ahead)
			at, ahead = min(cmp.Or(at, due), due), ahead+n
		} else if _, err := s.endLeaf(ctx, c.sub.ID, one.seg.ID, "", leaf); err != nil {
			return 0, err
		}
		if ahead >= most {
			return at, s.continueGroup(ctx, c, one, leaf)
		}
		if leaf, err = s.firstLeaf(ctx, next); err != nil {
			return 0, err
		}
	}
	return at, nil
}

// undone are the messages in the claims and retries of a record, which may be nil.
func undone(cur *record.Cursor) (all []record.OffsetRange) {
	if cur == nil {
		return nil
	}
	for id := range cur.Claims {
		all = append(all, heldBy(cur, id)...)
	}
	for i := range cur.Retries {
		all = append(all, cur.Retries[i].OffsetRange)
	}
	return union(all)
}

// dueWithin is when something of a key's leaf may be claimed, if retries after its first n messages have to wait.
func dueWithin(sub *record.Subscription, leaf *record.Cursor, n int) queue.Millis {
	first := *leaf
	for _, r := range undone(leaf) {
		if r.Len() >= n {
			first.Retries = slices.DeleteFunc(slices.Clone(leaf.Retries), func(o record.Retry) bool { return o.Lo >= r.Lo+queue.Offset(n) })
			break
		}
		n -= r.Len()
	}
	return first.Due(sub)
}

// inChain counts the unfinished messages in a chain of a cursor, until they make others wait.
func (s *Service) inChain(ctx context.Context, sub *record.Subscription, seg queue.SegmentID, chain record.Chain) (n int, _ error) {
	for leaf, err := range meta.Records[*record.Cursor](ctx, s.Meta, record.FirstLeaf(sub.ID, seg, chain, 0)) {
		if err != nil {
			return 0, err
		}
		if n += sum(undone(leaf)); n >= window(sub) {
			break
		}
	}
	return n, nil
}
