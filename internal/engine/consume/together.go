package consume

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxTogether bounds the calls that one update of a cursor serves, so that none of them waits long for the others.
	maxTogether = 1000
	// togetherTimeout bounds an update for several calls, which does not end with the context of any of them.
	togetherTimeout = 30 * time.Second
)

// turn is a claim call that wants messages of one segment.
type turn struct {
	c   *call
	of  *candidate
	err error
}

// claimTogether claims from one segment. Calls of one process that come while its cursor is being updated share the next
// update.
func (s *Service) claimTogether(ctx context.Context, c *call, one *candidate) error {
	if one.err != nil {
		return one.err
	}
	t := &turn{c: c, of: one}
	if s.cursors.Do(ctx, cursorID{c.sub.ID, one.seg.ID}, t, s.serve) != nil {
		return canceled(ctx, "claim")
	}
	return t.err
}

// serve claims for calls that met.
func (s *Service) serve(ctx context.Context, turns []*turn) {
	first, of := turns[0], turns[0].of
	if len(turns) == 1 && first.c.acks == nil {
		first.c.refused = 0
		first.err = s.claimFrom(ctx, first.c, of)
		s.notePressure(ctx, first.c.m, first.c.refused, first.err)
		return
	}
	if len(turns) > 1 {
		of = &candidate{seg: of.seg} // what was read of it is from before the last update
		limited, cancel := context.WithTimeout(ctx, togetherTimeout)
		defer cancel()
		ctx = limited
	}
	all := &call{s: s, m: first.c.m, sub: first.c.sub, fifo: first.c.fifo}
	for _, t := range turns {
		all.now = max(all.now, t.c.now)
		all.messages += t.c.messages
		all.members = append(all.members, t.c)
	}
	if !slices.ContainsFunc(all.members, func(c *call) bool { return c.selector == nil || !c.selector.ExceptFailed }) {
		all.selector = first.c.selector // for the order of the cursor's records; each member's plan has its own
	}
	for _, c := range all.members {
		c.now, c.isolated, c.firsts = all.now, false, false
	}
	err := cmp.Or(s.claimFrom(ctx, all, of), all.err)
	s.notePressure(ctx, all.m, all.refused, err)
	first.c.unrecorded = append(first.c.unrecorded, all.unrecorded...)
	for _, t := range turns {
		t.err = err
		t.c.wakeAt(all.next)
		t.c.skipped, t.c.moved = max(t.c.skipped, all.skipped), t.c.moved || all.moved
		t.c.full, t.c.stale = t.c.full || all.full, t.c.stale || all.stale
		if all.drained[first.of.seg.ID] {
			t.c.drain(first.of.seg.ID)
		}
	}
}

// satisfied reports whether the answer has no room for more.
func (c *call) satisfied() bool {
	return c.messages <= 0 || c.spent() || c.bounded && c.taken && c.bytes <= 0
}

// planMembers plans for each member of a call from the cursor that the one before it leaves. So the outcome is that of
// one update after another, with all its rules for each answer, but it takes one update. What the members acknowledge
// comes first.
func (c *call) planMembers(ctx context.Context, of *candidate, cur *record.Cursor) (*plan, error) {
	all := &plan{limits: c.limits, c: c, seg: of.seg, view: of.view, cur: cur}
	all.update = record.ClaimUpdate{Subscription: c.sub.ID, Segment: of.seg.ID}
	var item *meta.Item
	if cur != nil {
		all.update.Leaf, all.update.From, all.update.To = cur.Leaf, cur.Next, cur.Next
		all.planAcks()
		next, _, err := all.update.Change(&meta.Item{Record: cur})
		if err != nil {
			return nil, err
		}
		item = next
	}
	for _, m := range c.members {
		if m.satisfied() {
			continue
		}
		p, err := m.planNext(ctx, of, item, all.messages)
		if err != nil && !all.changes() {
			return nil, err
		}
		if err != nil {
			c.fail(err)
			return all, nil // those before it are served
		}
		if cur == nil {
			cur, all.cur = p.cur, p.cur
			all.update.Create, all.update.From, all.update.To = p.update.Create, p.update.From, p.update.From
		}
		if p.next != 0 && (all.next == 0 || p.next < all.next) {
			all.next = p.next
		}
		all.full, all.tired = all.full || p.full, all.tired || p.tired
		if !p.changes() {
			if !m.taken && m.selector == nil {
				break // there is nothing for those after it either
			}
			continue
		}
		all.share(p)
		if item, _, err = p.update.Change(item); err != nil {
			return nil, err
		}
		all.add(p)
		all.messages -= m.messages - p.messages
		if all.skipped += p.skipped - m.skipped; all.spent() {
			break
		}
	}
	return all, nil
}

// planNext plans for a member, which may have so many messages, from a cursor that is not in the store yet.
func (c *call) planNext(ctx context.Context, of *candidate, item *meta.Item, most int) (*plan, error) {
	var cur *record.Cursor
	if item != nil {
		cur, _ = item.Record.(*record.Cursor)
	}
	kept := max(0, c.messages-most)
	c.messages -= kept
	p, err := c.newPlan(ctx, of, cur)
	c.messages += kept
	if err == nil {
		p.messages += kept
	}
	return p, err
}

// share puts a single message into the claim of those before it, where nothing but the message tells them apart: so the
// cursor has one entry for them. A claim that expires is delivered in smaller and smaller runs, to find a message that
// fails; a single message is one already, and is no worse off for being in a claim with others.
func (p *plan) share(q *plan) {
	if q.c.s.apart || len(q.leases) != 1 || len(q.leases[0].claim.Parts) != 1 || q.leases[0].claim.Parts[0].Len() != 1 {
		return
	}
	if q.c.stayVisible {
		return // the claim before it may have been taken over already
	}
	l := &q.leases[0]
	i := slices.IndexFunc(p.leases, func(o lease) bool {
		return o.single && o.back == l.back && o.claim.Attempt == l.claim.Attempt && o.claim.Parts[0].Expires == l.claim.Parts[0].Expires
	})
	l.single = true
	if i < 0 {
		return
	}
	old := p.leases[i].claim
	now := old.With(l.claim.Parts[0])
	at := slices.IndexFunc(q.update.Add, func(c record.Claim) bool { return c.ID == l.claim.ID })
	q.update.Add[at], q.update.Drop = now, append(q.update.Drop, old)
	p.leases[i].claim, l.claim.ID = now, old.ID
}

// add adds a plan to those that it follows. What it uses up of theirs never gets into the cursor.
func (p *plan) add(q *plan) {
	u, next := &p.update, &q.update
	u.To = next.To
	for _, d := range next.Drop {
		if i := slices.IndexFunc(u.Add, func(c record.Claim) bool { return c.ID == d.ID }); i >= 0 {
			u.Add = slices.Delete(u.Add, i, i+1)
		} else {
			u.Drop = append(u.Drop, d)
		}
	}
	for _, d := range next.DropRetries {
		if i := slices.Index(u.AddRetries, d); i >= 0 {
			u.AddRetries = slices.Delete(u.AddRetries, i, i+1)
		} else {
			u.DropRetries = append(u.DropRetries, d)
		}
	}
	u.Add, u.AddRetries, u.Done = append(u.Add, next.Add...), append(u.AddRetries, next.AddRetries...), append(u.Done, next.Done...)
	p.members = append(p.members, q)
	for _, l := range q.leases {
		if !slices.ContainsFunc(p.leases, func(o lease) bool { return o.claim.ID == l.claim.ID }) {
			p.leases = append(p.leases, l)
		}
	}
}

// take enters a plan that was carried out in the answers that it is for.
func (c *call) take(p *plan) {
	c.limits, c.leases = p.limits, append(c.leases, p.leases...)
	c.moved = c.moved || p.update.From != p.update.To
	for _, cl := range p.update.Drop {
		if c.halved == nil {
			c.halved = make(map[queue.ClaimID]bool)
		}
		c.halved[cl.ID] = true
	}
	for _, q := range p.members {
		q.c.take(q)
	}
	for _, done := range p.acked {
		*done = true
	}
	if len(p.acked) > 0 {
		c.s.Finished(c.sub, p.ackedMessages, 0)
		c.s.ended(c.m, c.sub)
	}
}

// reserve keeps room in the answer, or for some of the members, until release is called.
func (c *call) reserve(messages int, bytes int64) (release func()) {
	if len(c.members) == 0 {
		c.messages, c.bytes = c.messages-messages, c.bytes-bytes
		return func() { c.messages, c.bytes = c.messages+messages, c.bytes+bytes }
	}
	all, kept := c.members, 0
	for n := len(all) - 1; n >= 0 && kept < messages; n-- {
		c.members = all[:n]
		kept += all[n].messages
	}
	c.messages -= kept
	return func() { c.members, c.messages = all, c.messages+kept }
}
