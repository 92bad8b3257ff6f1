package consume

import (
	"cmp"
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/engine/segment"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/lib/keylock"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// ForDispatcher is the service as a trigger's dispatcher uses it: it finds its topic by t, and delivers bodies past the default
// size of an answer by reference. With apart no two answers share a claim, so that claims tell how many answers there are.
func (s *Service) ForDispatcher(t Topics, apart bool) *Service {
	own := *s
	own.Topics, own.MaxInlineBytes, own.apart = t, min(s.MaxInlineBytes, queue.DefaultClaimBytes), apart
	own.reading = keylock.New[record.RefID]()
	return &own
}

// awaitCache has a dispatcher's claims of one batch read it one after another: they come at the same moment, and each would miss the
// cache.
func (s *Service) awaitCache(ctx context.Context, ref *record.Ref) (done func()) {
	if s.reading != nil && segment.ReadWhole(ref) {
		if unlock, err := s.reading.Lock(ctx, ref.ID); err == nil {
			return unlock
		}
	}
	return func() {}
}

// unfinishedSegments are those in which a subscription may have anything left.
func (s *Service) unfinishedSegments(m *topics.Map, sub *record.Subscription) []*record.Segment {
	s.known.adopt(sub)
	c := &call{sub: sub}
	return slices.DeleteFunc(slices.Clone(m.Segments), func(seg *record.Segment) bool { return s.isDrained(c, seg) })
}

// ClaimIfQuiet claims only if all that waits is new and in one segment, and if admit agrees. That gets the segment's head
// and how many answers are in flight and wait; no new message is claimed between that count and this claim. Unless the answer
// says More, nothing else waits or will be due but those claims. Wait and Ack are ignored. Errors as Claim.
func (s *Service) ClaimIfQuiet(ctx context.Context, req ClaimRequest, admit func(h *record.Head, claims, waiting int) bool) (Claimed, error) {
	declined := Claimed{More: true}
	c, err := s.newCall(&req)
	if err != nil {
		return declined, err
	}
	if c.m, c.sub, err = s.subscription(ctx, req.Topic, req.Subscription); err != nil {
		return declined, err
	}
	if c.m, c.sub, err = c.m.ViewFor(ctx, c.sub); err != nil {
		return declined, err
	}
	c.now = s.Clock.Millis()
	segs := s.unfinishedSegments(c.m, c.sub)
	if len(segs) != 1 || c.m.IsView() || c.paused() || c.m.Topic.NeedsPromotion(c.now) {
		return declined, nil
	}
	one := &candidate{seg: segs[0]}
	if err = s.readAhead(ctx, c, one); err == nil {
		err = one.view.load(ctx)
	}
	if err != nil {
		return declined, err
	}
	head := one.view.head
	cur := cmp.Or(one.cur, newCursor(c.sub, one.seg, head))
	claims := len(cur.Claims)
	if !s.apart {
		claims = cur.InFlight()
	}
	if head.Sealed || !plain(cur, c.now) || !admit(head, claims, (one.view.ahead(cur.Next)+c.messages-1)/c.messages) {
		return declined, nil
	}
	p, err := c.newPlan(ctx, one, one.cur)
	if err != nil || !p.changes() {
		// Unless it has just taken what was committed, a claim may be that of a dispatcher that has died.
		return Claimed{More: cur.Next < head.Next || claims > 0 && c.now.Sub(head.LastAppend) > headMaxAge}, err
	}
	cur, made, err := s.write(ctx, p)
	if err != nil || cur == nil {
		return declined, err
	}
	got := Claimed{More: cur.Next < head.Next || !plain(cur, c.now)}
	if made {
		c.take(p)
		got.Deliveries, err = s.deliver(ctx, c)
		got.More = got.More || slices.ContainsFunc(c.leases, func(l lease) bool { return len(l.unread) > 0 })
	}
	return got, err
}

// plain reports whether all messages that a cursor has seen are done or in live claims.
func plain(cur *record.Cursor, now queue.Millis) bool {
	return cur.Leaves.End == 0 && len(cur.Retries) == 0 && inFlight(cur, now) == cur.InFlight()
}

// LiveClaims counts the messages of each live claim of a subscription. It reads all records of its cursors.
func (s *Service) LiveClaims(ctx context.Context, m *topics.Map, sub *record.Subscription) (map[queue.ClaimID]int, error) {
	m, sub, err := m.ViewFor(ctx, sub)
	if err != nil {
		return nil, err
	}
	now, live := s.Clock.Millis(), make(map[queue.ClaimID]int)
	count := func(cur *record.Cursor) {
		for id, claim := range cur.Claims {
			for _, p := range claim.Parts {
				if p.Expires > now {
					live[id] += p.Len()
				}
			}
		}
	}
	for segs := range slices.Chunk(s.unfinishedSegments(m, sub), meta.MaxGetKeys) {
		keys := make([]meta.Key, len(segs))
		for i, seg := range segs {
			keys[i] = record.CursorKey(sub.ID, seg.ID)
		}
		items, err := s.Meta.GetAll(ctx, keys)
		if err != nil {
			return nil, err
		}
		for _, item := range items {
			cur, ok := item.Record.(*record.Cursor)
			if !ok {
				continue
			}
			count(cur)
			for leaf, err := range s.leavesOf(ctx, cur) {
				if err != nil {
					return nil, err
				}
				count(leaf)
			}
		}
	}
	return live, nil
}

// TotalBacklog is Backlog for all segments together; only Oldest and Settled are set.
func (s *Service) TotalBacklog(ctx context.Context, m *topics.Map, sub *record.Subscription) (Backlog, error) {
	m, sub, err := m.ViewFor(ctx, sub)
	if err != nil {
		return Backlog{}, err
	}
	segs := s.unfinishedSegments(m, sub)
	parts, errs := make([]Backlog, len(segs)), make([]error, len(segs))
	each(len(segs), func(i int) { parts[i], errs[i] = s.Backlog(ctx, m, sub, segs[i], 0) })
	all := Backlog{Settled: !m.Partial()}
	for _, b := range parts {
		all.Settled = all.Settled && b.Settled
		all.Oldest = min(cmp.Or(all.Oldest, b.Oldest), cmp.Or(b.Oldest, all.Oldest))
	}
	return all, cmp.Or(errs...)
}
