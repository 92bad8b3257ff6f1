package produce

import (
	"context"
	"iter"

	"github.com/spillway-mq/spillway/internal/engine/segment"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A guarded call may have been tried before a split or merge: then what it committed stands in segments
// that are sealed now, and their successors know nothing of it. So a guarded call looks there before it
// appends to a young segment. Heads of sealed segments do not change: each is read once and then kept.

// ancestors are the segments that owned slots of seg at horizon or later, other than itself.
func (c *call) ancestors(ctx context.Context, seg *record.Segment, horizon queue.Millis) ([]*record.Segment, error) {
	out := []*record.Segment{seg}
	seen := make(map[queue.SegmentID]bool)
	for i := 0; i < len(out); i++ {
		if out[i].Created < horizon || c.topic.Inherits(out[i].Epoch-1) { // those had the parent's producers
			continue
		}
		for _, id := range out[i].Predecessors {
			if seen[id] {
				continue
			}
			seen[id] = true
			p, err := c.topic.Find(ctx, id)
			if err != nil {
				return nil, err
			}
			if p != nil {
				out = append(out, p)
			}
		}
	}
	return out[1:], nil
}

// horizon is how far back an earlier try of the call may lie; not ok if there can be none.
func (c *call) horizon() (queue.Millis, bool) {
	switch {
	case c.guard == nil:
		return 0, false
	case c.guard.producer != "":
		return c.Clock.Millis().Add(-queue.ProducerWindow - queue.ClockSlack), true
	default:
		return c.created.Add(-queue.ClockSlack), c.again
	}
}

// withoutEarlier answers for the messages that an earlier try committed to predecessors of the segments that
// parts go to, and gives the parts that are still to be appended. What cannot be judged is refused. It comes
// before parts are shared out: the shares of what is left must not depend on what is there already.
func (c *call) withoutEarlier(ctx context.Context, parts []part) (rest []part) {
	horizon, possible := c.horizon()
	if !possible {
		return parts
	}
	for _, sh := range c.shares(parts) {
		older, err := c.ancestors(ctx, sh.segment, horizon)
		if err == nil && !c.appends() { // so the head will not tell
			older = append(older, sh.segment)
		}
		for _, old := range older {
			if sh.parts, err = c.lookIn(ctx, old, sh.parts); err != nil || len(sh.parts) == 0 {
				break
			}
		}
		if err != nil {
			c.refuse(sh.parts, c.orBarred(err))
			continue
		}
		rest = append(rest, sh.parts...)
	}
	return c.joined(rest)
}

// lookIn takes out of parts what stands in a sealed segment already.
func (c *call) lookIn(ctx context.Context, old *record.Segment, parts []part) ([]part, error) {
	head, err := c.Log.CachedHead(ctx, old.ID)
	if err != nil {
		return parts, err
	}
	refs := c.Log.Since(ctx, head, c.created)
	if p := c.guard.producer; p != "" {
		names, err := c.Log.ProducersOf(ctx, head, p)
		if err != nil {
			return parts, err
		}
		last, known := lastOf(names)
		switch {
		case !known || last.Sequence < c.guard.sequence:
			return parts, nil
		case last.Sequence > c.guard.sequence:
			return parts, outOfOrder(c.topic.Name, last.Sequence)
		}
		if !c.delayed && !c.fencing && !c.guard.goesToSegments() && c.fencedIn(names) {
			return parts, c.meetFence()
		}
		refs = c.remembered(ctx, head, names)
	}
	for loc, err := range refs {
		if err != nil {
			return parts, err
		}
		var rest []part
		for _, p := range parts {
			rest = append(rest, c.standing(old.ID, loc, p)...)
		}
		if parts = rest; len(parts) == 0 {
			break
		}
	}
	return parts, nil
}

// remembered are the refs of the call's sequence in a segment, which remembers names of its producer and where their messages are.
func (c *call) remembered(ctx context.Context, head *record.Head, names record.Producers) iter.Seq2[segment.Located, error] {
	return func(yield func(segment.Located, error) bool) {
		for _, p := range names {
			if p.Sequence != c.guard.sequence || p.Count == 0 {
				continue
			}
			end := p.First + queue.Offset(p.Count)
			for loc, err := range c.Log.Refs(ctx, head, p.First) {
				if err == nil && loc.Offset >= end {
					break
				}
				if !yield(loc, err) {
					return
				}
			}
		}
	}
}

// lastOf is the newest state of a producer's names, one for each share of a call: a later share may be there without an earlier
// one.
func lastOf(names record.Producers) (last record.ProducerState, known bool) {
	for _, p := range names {
		if !known || p.Sequence > last.Sequence {
			last, known = p.ProducerState, true
		}
	}
	return last, known
}

// standing answers for the messages of p that loc stands for, and gives what of p remains.
func (c *call) standing(id queue.SegmentID, loc segment.Located, p part) []part {
	if p.unit.ref.ID != loc.Ref.ID {
		return []part{p}
	}
	first := int(loc.Ref.First)
	lo, hi := max(p.first, first), min(p.first+p.count, first+int(loc.Ref.Count))
	if lo >= hi {
		return []part{p}
	}
	for i := lo; i < hi; i++ {
		r := &c.results[p.unit.records[i].pos]
		r.id = queue.MessageID{Segment: id, Offset: loc.Offset + queue.Offset(i-first)}
		r.committedAt(loc.Ref.Created)
	}
	var rest []part
	if p.first < lo {
		rest = append(rest, part{p.unit, p.first, lo - p.first})
	}
	if end := p.first + p.count; hi < end {
		rest = append(rest, part{p.unit, hi, end - hi})
	}
	return rest
}
