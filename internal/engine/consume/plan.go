package consume

import (
	"cmp"
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// lease is a claim about to be made, or made, with the messages that it delivers.
type lease struct {
	m     *topics.Map
	sub   *record.Subscription
	seg   *record.Segment
	claim record.Claim
	runs  []run
	// back is what its messages become if they are given back uncounted; its range is unset.
	back record.Retry
	// unread are retries of messages that could not be delivered.
	unread []record.Retry
	// single: its messages go to as many answers.
	single bool
}

// plan is what a claim call takes from one cursor. Making it writes nothing.
type plan struct {
	limits
	c    *call
	seg  *record.Segment
	view *view
	cur  *record.Cursor
	// elsewhere is how many messages are in flight in other records of the cursor.
	elsewhere int
	// ancestors and ahead are as in a candidate. passed are the messages of floods, which it leaves for later.
	ancestors ancestors
	ahead     int
	passed    []record.OffsetRange
	// from is the first offset that a probe may take.
	from queue.Offset

	update record.ClaimUpdate
	leases []lease
	// members are the plans that it is made of, if it is for several calls.
	members []*plan
	// acked are set once it is carried out: the receipts that it acknowledges, with so many messages.
	acked         []*bool
	ackedMessages int
	// full says that messages were left because of MaxInFlight; tired that the scan ended early, and another one may find more.
	full, tired bool
	// next is when something more will be due.
	next queue.Millis
}

// newPlan plans from a cursor; nil if there is none yet.
//
// With order by key, a message is claimed only if no message of its key is in flight and none before it was left behind.
// So a plan always has the first messages of a key that are not done. Of two plans with the same key only one can be
// carried out, as both use up the same part of the cursor.
func (c *call) newPlan(ctx context.Context, of *candidate, cur *record.Cursor) (*plan, error) {
	if c.members != nil {
		return c.planMembers(ctx, of, cur)
	}
	seg, v := of.seg, of.view
	p := &plan{limits: c.limits, c: c, seg: seg, view: v, cur: cur, elsewhere: of.elsewhere, ancestors: of.ancestors, ahead: of.ahead}
	p.update = record.ClaimUpdate{Subscription: c.sub.ID, Segment: seg.ID}
	if cur == nil {
		if err := v.load(ctx); err != nil {
			return nil, err
		}
		p.cur = newCursor(c.sub, seg, v.head)
		p.update.Create = p.cur
	}
	p.update.Leaf = p.cur.Leaf
	p.update.From, p.update.To = p.cur.Next, p.cur.Next
	list, next := dueOf(c.sub, p.cur, c.now)
	p.next = next
	fresh, err := of.fresh(ctx, p.cur)
	if err != nil || !fresh && len(list) == 0 {
		return p, err
	}
	if c.byGroup() {
		err = p.planByGroup(ctx, of, list, fresh)
		return p, err
	}
	if err := p.passFloods(ctx, of, fresh); err != nil {
		return nil, err
	}
	k, err := p.scanSelected(ctx, list, fresh)
	if err == nil {
		p.commit(k)
	}
	return p, err
}

// passFloods finds the messages that a fair subscription leaves for later.
func (p *plan) passFloods(ctx context.Context, of *candidate, fresh bool) (err error) {
	if fresh && p.c.sub.Fair {
		p.passed, err = p.floods(ctx, &of.horizon)
	}
	return err
}

// scanWithReserve selects messages so that redeliveries leave half of the response to messages that were never claimed.
func (p *plan) scanWithReserve(ctx context.Context, list []due, fresh bool) (*scan, error) {
	var o scanOptions
	if fresh {
		o.reserve, o.reservedBytes = min((p.messages+p.c.s.random(2))/2, p.view.ahead(p.cur.Next)), p.bytes/2
	}
	k, err := p.scan(ctx, list, fresh, o)
	if err == nil && k.reserved && !k.filled { // the new messages did not take all of the reserve: redeliveries may
		return p.scan(ctx, list, fresh, scanOptions{reserve: o.reserve - k.reserve, reservedBytes: o.reservedBytes - k.reservedBytes})
	}
	return k, err
}

// scanOptions narrow what a plan's scan selects.
type scanOptions struct {
	// reserve and reservedBytes are what redeliveries leave to other messages.
	reserve       int
	reservedBytes int64
	// quota, if set, has the only groups to select from.
	quota *groupQuota
	// skipFailing leaves out messages that were delivered failingAttempts times or more.
	skipFailing bool
}

// scan goes through all messages that are not done.
func (p *plan) scan(ctx context.Context, list []due, fresh bool, o scanOptions) (*scan, error) {
	k := newScan(p.view, p.c.now, p.limits)
	k.reserve, k.reservedBytes = o.reserve, o.reservedBytes
	k.room = p.c.sub.MaxInFlight - taken(p.c.sub, p.cur, p.c.now) - p.elsewhere
	k.replaceable, k.filter = k.room, p.c.sub.Filter.Headers
	k.except, k.from = p.c.selector.excepted(), p.from
	type stretch struct {
		record.OffsetRange
		of *selection // nil for messages that only block their keys
	}
	var all []stretch
	for i := range list {
		d := &list[i]
		if d.claim != nil {
			k.replaceable += d.count
		}
		var s *selection
		if !p.c.sub.Exhausted(d.attempts) && (!o.skipFailing || d.attempts < failingAttempts) && p.c.selector.admits(d) {
			s = &selection{due: d, limit: d.piece(p.c.sub)}
		}
		for _, r := range d.ranges {
			all = append(all, stretch{r, s})
		}
	}
	if p.c.sub.TracksKeys() {
		if err := p.blockKeys(ctx, k); err != nil {
			return nil, err
		}
		if o.quota != nil {
			k.quota, k.passes, k.refs, k.chained = o.quota, o.quota.passes, o.quota.refs, nil
		}
		for _, r := range p.cur.Retries {
			if r.NotBefore > p.c.now {
				all = append(all, stretch{r.OffsetRange, nil})
			}
		}
		for _, r := range backedOff(p.c.sub, p.cur, p.c.now) {
			all = append(all, stretch{r, nil})
		}
		slices.SortFunc(all, func(a, b stretch) int { return cmp.Compare(a.Lo, b.Lo) })
	}
	for _, one := range all {
		if s := one.of; s != nil && s.due != nil && s.count == 0 && (k.keepsApart(s.due) || p.c.touched(p.seg, s.due)) {
			one.of = nil
		}
		if _, err := k.through(ctx, one.of, one.OffsetRange); err != nil {
			return nil, err
		}
		if k.reserved && k.blocked == nil {
			break // redeliveries have had their share: to look at the rest would use up the refs
		}
	}
	if !fresh {
		return k, nil
	}
	return k, p.scanFresh(ctx, k)
}

// blockKeys tells a scan of the messages that are in flight, or in records before the plan's.
func (p *plan) blockKeys(ctx context.Context, k *scan) error {
	sub := p.c.sub
	k.sub, k.blocked, k.perKey = sub, make(map[keyHash]int), max(sub.MaxInFlightPerKey, 1)-p.ahead
	for key, n := range p.ancestors.keys {
		k.count(key, n)
	}
	if p.cur.Leaf == "" && p.cur.Leaves.End != 0 {
		k.chained = []queue.SegmentID{p.seg.ID}
	}
	if k.chained = append(k.chained, p.ancestors.chained...); len(k.chained) > 0 {
		k.counted = make(map[keyHash]bool)
	}
	if p.cur.Leaf != "" && (sub.Fair || sub.MaxInFlightPerKey > 0) {
		k.passes = window(sub) // all of a leaf has one key
	}
	if p.c.byGroup() {
		k.firstInFlight = make(map[keyHash]queue.Offset)
	}
	return k.blockInFlight(ctx, p.cur)
}

// scanFresh goes through the messages that were never claimed.
func (p *plan) scanFresh(ctx context.Context, k *scan) error {
	if k.except != nil && k.blocked == nil { // excepted messages that were passed over before must not hide new ones
		k.refs, k.passes = maxRefs, maxPassed
	}
	s, at := &selection{limit: p.messages}, p.cur.Next
	for i := 0; ; i++ {
		flood := record.OffsetRange{Lo: queue.MaxOffset}
		if i < len(p.passed) {
			flood = p.passed[i]
		}
		var err error
		if at, err = k.through(ctx, s, record.OffsetRange{Lo: at, Hi: flood.Lo}); err != nil {
			return err
		}
		if i == len(p.passed) || at < flood.Lo {
			break
		}
		if k.blocked != nil {
			if err := k.eachKey(ctx, p.passed[i:i+1], func(_ queue.Offset, keys []keyHash) { k.block(keys) }); err != nil {
				return err
			}
		}
		at, s.next = flood.Hi, flood.Hi
	}
	// The next scan begins after messages that wait for their keys, if they are many or the segment's successors wait for that.
	// A scan with a quota has also passed messages that wait for nothing.
	if h := p.view.head; k.quota == nil && (k.passes <= 0 && k.blocked != nil || takesTurns(p.c.sub) && h != nil && h.Sealed) {
		s.next = at
	}
	if s.next > p.cur.Next {
		k.use(s)
	}
	return nil
}

// touched reports whether d is for another answer, as this one has a piece of its claim or, if they stay visible, its very messages.
func (c *call) touched(seg *record.Segment, d *due) bool {
	if d.claim != nil && c.halved[d.claim.ID] && !d.whole {
		return true
	}
	return c.stayVisible && slices.ContainsFunc(c.leases, func(l lease) bool { return l.seg.ID == seg.ID && overlap(l.claim.Parts, d.ranges) > 0 })
}

// commit fills the plan with what a scan has selected.
func (p *plan) commit(k *scan) {
	for _, s := range k.selections {
		s.apply(&p.update)
		if s.count > 0 {
			p.lease(s)
		}
	}
	p.update.AddRetries = joinRetries(p.update.AddRetries)
	p.limits, p.full, p.tired = k.limits, k.full, k.refs <= 0 || k.passes <= 0 || len(p.passed) > 0 && p.update.To > p.passed[0].Lo
}

// used are the offsets that a selection has.
func (s *selection) used() []record.OffsetRange {
	out := slices.Clone(s.gone)
	for i := range s.runs {
		out = append(out, s.runs[i].OffsetRange)
	}
	return union(out)
}

// apply enters a selection in an update of its cursor: its source is used up, messages that have expired are done, and
// those that were left behind become retries. Those to be delivered are left to the caller.
func (s *selection) apply(u *record.ClaimUpdate) {
	used := s.used()
	u.Done = append(u.Done, s.gone...)
	if s.due != nil {
		s.due.use(u)
		u.AddRetries = append(u.AddRetries, s.due.rest(without(s.due.ranges, used))...)
		return
	}
	u.To = s.next
	if len(used) > 0 {
		u.To = max(u.To, used[len(used)-1].Hi)
	}
	for _, r := range without([]record.OffsetRange{{Lo: u.From, Hi: u.To}}, used) {
		u.AddRetries = append(u.AddRetries, record.Retry{OffsetRange: r})
	}
}

// lease makes a claim of a selection.
func (p *plan) lease(s *selection) {
	l := lease{m: p.c.m, sub: p.c.sub, seg: p.seg, claim: record.Claim{ID: p.c.s.IDs.Claim(), Attempt: 1}, runs: s.runs}
	if s.due != nil {
		l.claim.Attempt, l.back = s.due.attempts+1, s.due.back()
	} else if oneLine(p.c.sub) {
		l.back.NotBefore = p.c.now // or they would count as passed over
	}
	if p.c.sub.KeepFirstDelivery {
		l.claim.FirstDelivered = cmp.Or(l.back.FirstDelivered, p.c.now)
	}
	expires := p.c.now.Add(p.c.timeout())
	for i := range s.runs {
		if n := len(l.claim.Parts); n > 0 && l.claim.Parts[n-1].Hi == s.runs[i].Lo {
			l.claim.Parts[n-1].Hi = s.runs[i].Hi
			continue
		}
		l.claim.Parts = append(l.claim.Parts, record.Part{OffsetRange: s.runs[i].OffsetRange, Expires: expires})
	}
	p.update.Add = append(p.update.Add, l.claim)
	p.leases = append(p.leases, l)
}

// changes reports whether there is anything to write.
func (p *plan) changes() bool {
	return p.update.From != p.update.To || len(p.update.Drop)+len(p.update.DropRetries) > 0 || p.update.LeafClaims > 0
}

// drained reports whether a segment has nothing more for a subscription, for good.
func drained(h *record.Head, cur *record.Cursor) bool {
	return h != nil && h.Sealed && cur != nil && cur.Leaf == "" && cur.Committed >= h.Next && cur.Leaves.End == 0 && len(cur.Claims)+len(cur.Retries) == 0
}

// madeIn reports whether a cursor holds the plan's claims: then its update was carried out.
func (p *plan) madeIn(cur *record.Cursor) bool {
	if cur == nil {
		return false
	}
	for i := range p.leases {
		if have, ok := cur.Claims[p.leases[i].claim.ID]; !ok || !have.Same(p.leases[i].claim) {
			return false
		}
	}
	return len(p.leases) > 0
}

// joinRetries joins neighbours that are alike, so that a key with many messages does not fill the cursor.
// Those that are kept alone stay apart: their length says how many may be delivered together.
func joinRetries(list []record.Retry) []record.Retry {
	slices.SortFunc(list, func(a, b record.Retry) int { return cmp.Compare(a.Lo, b.Lo) })
	out := list[:0]
	for _, r := range list {
		if n := len(out); n > 0 && !r.Isolate && out[n-1].Hi == r.Lo {
			same := r
			if same.OffsetRange = out[n-1].OffsetRange; same == out[n-1] {
				out[n-1].Hi = r.Hi
				continue
			}
		}
		out = append(out, r)
	}
	return out
}
