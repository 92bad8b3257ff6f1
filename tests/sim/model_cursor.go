package sim

import (
	"cmp"
	"maps"
	"slices"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func sortedKeys[K cmp.Ordered, V any](m map[K]V) []K { return slices.Sorted(maps.Keys(m)) }

// offsetState is the state of an offset that is claimed or waiting for a retry.
type offsetState struct {
	claim   *record.Claim
	expires queue.Millis
	excuse  record.Excuse
	retry   *record.Retry
}

func offsetStates(c *record.Cursor) map[queue.Offset]offsetState {
	out := make(map[queue.Offset]offsetState)
	for _, cl := range c.Claims {
		for _, p := range cl.Parts {
			for off := p.Lo; off < p.Hi; off++ {
				out[off] = offsetState{claim: &cl, expires: p.Expires, excuse: p.Excuse}
			}
		}
	}
	for i := range c.Retries {
		for off := c.Retries[i].Lo; off < c.Retries[i].Hi; off++ {
			out[off] = offsetState{retry: &c.Retries[i]}
		}
	}
	return out
}

// cursorChange is what one request changed in the records of one cursor.
type cursorChange struct {
	sub queue.SubscriptionID
	seg queue.SegmentID
	// root is the change of the root record, or nil if the root did not change.
	root *change
	// before and after hold the states of the offsets in the changed records. record is the record that now holds each
	// offset.
	before, after map[queue.Offset]offsetState
	record        map[queue.Offset]*record.Cursor
	// created are the new leaves, if the request is a split or a distribution.
	created []*record.Cursor
	// startsJob is set if the request moves a message into another claim, instead of claiming it.
	startsJob bool
}

// checkCursors checks the changes of all cursors, each together with its leaves.
func (t *txn) checkCursors() {
	var all []*cursorChange
	for _, c := range t.cursors {
		rec, _ := latestRecord(c).(*record.Cursor)
		i := slices.IndexFunc(all, func(o *cursorChange) bool { return o.sub == rec.Subscription && o.seg == rec.Segment })
		if i < 0 {
			i = len(all)
			all = append(all, &cursorChange{
				sub: rec.Subscription, seg: rec.Segment, before: make(map[queue.Offset]offsetState), after: make(map[queue.Offset]offsetState),
				record: make(map[queue.Offset]*record.Cursor), startsJob: t.m.w.jobs.isStart(t.m.cause.label),
			})
		}
		t.gather(all[i], c)
	}
	for _, c := range all {
		t.checkCursor(c)
	}
}

// gather adds the change of one record to the change of its cursor.
func (t *txn) gather(all *cursorChange, c *change) {
	before, _ := c.before.(*record.Cursor)
	after, _ := c.after.(*record.Cursor)
	if rec, _ := latestRecord(c).(*record.Cursor); rec.Leaf == "" {
		all.root = c
	}
	if after == nil && !t.m.liveSub(before) {
		return // the cursors of a deleted subscription are removed record by record
	}
	if before != nil {
		maps.Copy(all.before, offsetStates(before))
	}
	if after == nil {
		return
	}
	if before == nil && after.Leaf != "" {
		all.created = append(all.created, after)
	}
	if err := after.Check(); err != nil {
		t.violation("records", "%v", err)
	}
	for off, state := range offsetStates(after) {
		if _, twice := all.after[off]; twice {
			t.violation("claim", "%s-%d is in two records of its cursor", after.Segment, off)
		}
		all.after[off], all.record[off] = state, after
	}
}

// checkCursor checks which messages a cursor change claimed, and collects those that it finished.
func (t *txn) checkCursor(c *cursorChange) {
	fresh := &record.Cursor{Subscription: c.sub, Segment: c.seg}
	sub, log := t.m.subs[c.sub], t.m.logs[c.seg]
	begin, end := queue.Offset(0), queue.Offset(0) // the offsets that were skipped or claimed for the first time
	if c.root != nil {
		after, ok := c.root.after.(*record.Cursor)
		if !ok {
			if t.m.liveSub(fresh) {
				t.violation("left", "the cursor %s is gone", c.root.key)
			}
			t.m.removedCursors[c.root.key] = true
			return
		}
		before, ok := c.root.before.(*record.Cursor)
		if !ok {
			before = t.m.freshCursor(after)
		}
		if log == nil || after.Next > queue.Offset(len(log.msgs)) {
			t.violation("claim", "cursor %s is past the end of its segment", c.root.key)
			return
		}
		if after.Committed < before.Committed || after.Next < before.Next {
			t.violation("claim", "cursor %s moves backwards", c.root.key)
		}
		begin, end = before.Next, after.Next
	}
	for _, off := range sortedKeys(c.after) {
		h, was := c.after[off], c.before[off]
		if c.claimedNow(off) {
			t.checkClaim(c.record[off], off, was, h)
		}
		distributed := h.retry != nil && h.retry.Attempts == 0 && was == offsetState{} && c.distributes()
		if h.retry != nil && !distributed {
			t.checkRetry(c.record[off], off, was, h.retry)
		}
		if _, held := c.before[off]; !held && (off < begin || off >= end) {
			t.violation("claim", "%s-%d was done and is claimable again", c.seg, off)
		}
	}
	t.checkKeyOrder(c)
	t.checkRates(c)
	if j := t.m.w.jobs; j != nil {
		j.checkCursor(t, c)
	}
	if w := t.m.w; w.frequent(Floods) || w.frequent(Tenants) || w.opts.Workload == starvationWorkload || w.jobs != nil ||
		w.distributes() && len(t.m.ancestry(c.seg)) > 1 {
		t.checkSelection(c)
	}
	if w := t.m.w; w.frequent(Floods) || w.opts.Workload == starvationWorkload || w.distributes() {
		t.checkDistributedKeys(c)
	}
	if t.m.w.distributes() {
		t.checkDistribution(c)
	}
	over := slices.Collect(maps.Keys(c.before))
	for off := begin; off < end; off++ {
		over = append(over, off)
	}
	slices.Sort(over)
	if t.m.w.frequent(Operators) {
		t.m.noteExpiries(c)
	}
	operator := t.m.operatorCalls[t.m.cause.label]
	if operator != nil {
		t.checkOperatorWrite(operator, c, over)
	}
	for _, off := range over {
		if _, still := c.after[off]; still {
			continue
		}
		f := finishedMsg{cursor: fresh, off: off, expired: t.m.mayBeDropped(sub, log, off, t.now) || filteredOut(sub, &log.msgs[off])}
		f.skipped = operator != nil && operator.req.Action == backlog.ActionSkip
		if cl := c.before[off].claim; cl != nil {
			f.claim = cl.ID
		}
		f.excused = c.before[off].excuse == record.ExcuseStopped
		t.finished = append(t.finished, f)
	}
}

// claimedNow reports whether this change claimed the offset.
func (c *cursorChange) claimedNow(off queue.Offset) bool {
	is, was := c.after[off].claim, c.before[off].claim
	return is != nil && (was == nil || was.ID != is.ID && !c.startsJob)
}

// claimedByOp is a message that the op with the label has claimed.
type claimedByOp struct {
	label string
	seg   queue.SegmentID
	off   queue.Offset
}

// checkKeyOrder checks that a message is claimed only after or together with all earlier messages of its key, and only
// while no other message of the key is in flight. A FIFO claim does not wait for later messages, and may take a key's
// messages in several writes.
func (t *txn) checkKeyOrder(c *cursorChange) {
	if sub := t.m.subs[c.sub]; sub == nil || !sub.OrderedByKey() || !slices.ContainsFunc(slices.Collect(maps.Keys(c.after)), c.claimedNow) {
		return
	}
	byKey := make(map[string][]queue.Offset) // the unfinished messages
	msgs, fifo := t.m.logs[c.seg].msgs, t.m.w.claimsAsFIFO(t.m.subs[c.sub].Name)
	_, left := t.m.unfinished(record.CursorKey(c.sub, c.seg))
	for _, off := range sortedKeys(left) {
		if msgs[off].key != "" && !t.m.mayBeDropped(t.m.subs[c.sub], t.m.logs[c.seg], off, t.now) {
			byKey[msgs[off].key] = append(byKey[msgs[off].key], off)
		}
	}
	for _, off := range sortedKeys(c.after) {
		if !c.claimedNow(off) {
			continue
		}
		if fifo {
			t.m.fifoClaimed[claimedByOp{t.m.cause.label, c.seg, off}] = true
		}
		for _, other := range byKey[msgs[off].key] {
			inFlight := left[other].claim != nil && left[other].expires > t.now && !fifo
			if !c.claimedNow(other) && (other < off || inFlight) && !t.m.fifoClaimed[claimedByOp{t.m.cause.label, c.seg, other}] {
				t.violation("order", "%s-%d is claimed while %d of its key is not done", c.seg, off, other)
			}
		}
	}
}

// freshCursor returns the initial cursor of a subscription in a segment.
func (m *model) freshCursor(c *record.Cursor) *record.Cursor {
	from := queue.Offset(0)
	sub, seg, log := m.subs[c.Subscription], m.segments[c.Segment], m.logs[c.Segment]
	if sub != nil && seg != nil && log != nil {
		from = sub.StartOffset(seg, &record.Head{Next: queue.Offset(len(log.msgs))})
	}
	return &record.Cursor{Subscription: c.Subscription, Segment: c.Segment, Committed: from, Next: from}
}

// checkClaim checks a new claim on one offset.
func (t *txn) checkClaim(c *record.Cursor, off queue.Offset, was, is offsetState) {
	id := queue.MessageID{Segment: c.Segment, Offset: off}
	attempts := uint32(0)
	switch {
	case was.claim != nil:
		attempts = was.deliveries()
		if was.expires > t.now {
			t.violation("two claims", "%s is claimed again %s before its claim expires", id, was.expires.Sub(t.now))
		}
		if sub := t.m.subs[c.Subscription]; sub != nil && was.due(sub) > t.now {
			t.violation("claim", "%s is claimed before the backoff ends", id)
		}
	case was.retry != nil:
		attempts = was.retry.Attempts
		if was.retry.NotBefore > t.now {
			t.violation("claim", "%s is claimed %s before its retry delay ends", id, was.retry.NotBefore.Sub(t.now))
		}
	}
	if is.claim.Attempt != attempts+1 {
		t.violation("claim", "%s was delivered %d times, but its claim has attempt %d", id, attempts, is.claim.Attempt)
	}
	if before, known := t.m.claims[is.claim.ID]; known && before.cursor != record.CursorKey(c.Subscription, c.Segment) {
		t.violation("claim", "claim %s is in two cursors", is.claim.ID)
	}
	t.m.claims[is.claim.ID] = claimOrigin{record.CursorKey(c.Subscription, c.Segment), t.now, t.m.cause.inst}
	sub := t.m.subs[c.Subscription]
	if sub != nil && sub.MaxDeliveries > 0 && int(is.claim.Attempt) > sub.MaxDeliveries {
		t.violation("claim", "%s is delivered %d times, more than %d", id, is.claim.Attempt, sub.MaxDeliveries)
	}
}

// checkRetry checks the attempt count of an offset that waits for a retry. It must equal the number of deliveries, or
// be one less after an uncounted release.
func (t *txn) checkRetry(c *record.Cursor, off queue.Offset, was offsetState, is *record.Retry) {
	switch {
	case was.retry != nil && was.retry.Attempts == is.Attempts:
	case was == offsetState{} && is.Attempts == 0 && (t.m.subs[c.Subscription].TracksKeys() || t.m.subs[c.Subscription].Fair):
		// The message was skipped because of its key.
	case was == offsetState{} && is.Attempts == 0 && t.m.operatorCalls[t.m.cause.label] != nil:
		// An operator finished a later message.
	case was.claim != nil && (is.Attempts == was.claim.Attempt || is.Attempts == was.deliveries()):
	case was.claim != nil && is.Attempts+1 == was.claim.Attempt:
		t.m.w.noteUncountedRelease(claimedMessage{was.claim.ID, off})
	default:
		t.violation("claim", "%s-%d is released with the wrong attempt count %d", c.Segment, off, is.Attempts)
	}
}

func (m *model) moveToDeadLetters(cursor meta.Key, off queue.Offset) {
	if m.deadLettered[cursor] == nil {
		m.deadLettered[cursor] = make(map[queue.Offset]bool)
	}
	if m.deadLettered[cursor][off] {
		m.w.violation("dead letter", "offset %d of %s was moved twice", off, cursor)
	}
	m.deadLettered[cursor][off] = true
}

// done reports whether an offset is done in the claim's cursor, and whether the claim still holds it.
func (m *model) done(claim queue.ClaimID, off queue.Offset) (done, held bool) {
	by, ok := m.claims[claim]
	if !ok {
		return false, false
	}
	if m.removedCursors[by.cursor] {
		return true, false
	}
	next, left := m.unfinished(by.cursor)
	state, undone := left[off]
	return !undone && off < next, undone && state.claim != nil && state.claim.ID == claim
}

// unfinishedOf is like unfinished, but also handles a subscription that has no cursor in the segment yet.
func (m *model) unfinishedOf(sub *record.Subscription, seg queue.SegmentID) (next queue.Offset, left map[queue.Offset]offsetState) {
	next, left = m.unfinished(record.CursorKey(sub.ID, seg))
	if next == 0 {
		next = m.freshCursor(&record.Cursor{Subscription: sub.ID, Segment: seg}).Next
	}
	return next, left
}

// unfinished returns a cursor's first offset that was never claimed, and the offsets below it that are not done.
func (m *model) unfinished(first meta.Key) (next queue.Offset, left map[queue.Offset]offsetState) {
	left = make(map[queue.Offset]offsetState)
	for _, c := range m.cursorRecords(first) {
		c, _ = ordinary(m.stored, c).(*record.Cursor)
		maps.Copy(left, offsetStates(c))
		if c.Leaf == "" {
			next = c.Next
		}
	}
	return next, left
}
