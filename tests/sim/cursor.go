package sim

import (
	"cmp"
	"maps"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func sortedKeys[K cmp.Ordered, V any](m map[K]V) []K { return slices.Sorted(maps.Keys(m)) }

// offsetState is where an offset of a cursor is, apart from done and fresh.
type offsetState struct {
	claim   *record.Claim
	expires queue.Millis
	retry   *record.Retry
}

func offsetStates(c *record.Cursor) map[queue.Offset]offsetState {
	out := make(map[queue.Offset]offsetState)
	for _, cl := range c.Claims {
		for _, p := range cl.Parts {
			for off := p.Lo; off < p.Hi; off++ {
				out[off] = offsetState{claim: &cl, expires: p.Expires}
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

// cursorChange is what one request changed in the records of a cursor.
type cursorChange struct {
	sub queue.SubscriptionID
	seg queue.SegmentID
	// first is the change of the first record; nil if it did not change.
	first *change
	// was and is are where the offsets of the changed records were and are, and record the one in which each is.
	was, is map[queue.Offset]offsetState
	record  map[queue.Offset]*record.Cursor
}

// cursors judges the changes of all cursors, each with its leaves.
func (t *txn) judgeCursors() {
	var all []*cursorChange
	for _, c := range t.cursors {
		rec, _ := present(c).(*record.Cursor)
		i := slices.IndexFunc(all, func(o *cursorChange) bool { return o.sub == rec.Subscription && o.seg == rec.Segment })
		if i < 0 {
			i = len(all)
			all = append(all, &cursorChange{
				sub: rec.Subscription, seg: rec.Segment, was: make(map[queue.Offset]offsetState), is: make(map[queue.Offset]offsetState),
				record: make(map[queue.Offset]*record.Cursor),
			})
		}
		t.gather(all[i], c)
	}
	for _, c := range all {
		t.cursor(c)
	}
}

// gather adds the change of a record to that of its cursor.
func (t *txn) gather(all *cursorChange, c *change) {
	before, _ := c.before.(*record.Cursor)
	after, _ := c.after.(*record.Cursor)
	if rec, _ := present(c).(*record.Cursor); rec.Leaf == "" {
		all.first = c
	}
	if after == nil && !t.m.liveSub(before) {
		return // the cursors of a subscription that is gone are removed, record by record
	}
	if before != nil {
		maps.Copy(all.was, offsetStates(before))
	}
	if after == nil {
		return
	}
	if err := after.Check(); err != nil {
		t.find("records", "%v", err)
	}
	for off, state := range offsetStates(after) {
		if _, twice := all.is[off]; twice {
			t.find("claim", "%s-%d is in two records of its cursor", after.Segment, off)
		}
		all.is[off], all.record[off] = state, after
	}
}

// cursor judges a change of a cursor: what became claimed, and what became done.
func (t *txn) cursor(c *cursorChange) {
	fresh := &record.Cursor{Subscription: c.sub, Segment: c.seg}
	log := t.m.logs[c.seg]
	begin, end := queue.Offset(0), queue.Offset(0) // what was claimed for the first time, or passed
	if c.first != nil {
		after, ok := c.first.after.(*record.Cursor)
		if !ok {
			if t.m.liveSub(fresh) {
				t.find("left", "the cursor %s is gone", c.first.key)
			}
			t.m.gone[c.first.key] = true
			return
		}
		before, ok := c.first.before.(*record.Cursor)
		if !ok {
			before = t.m.freshCursor(after)
		}
		if log == nil || after.Next > queue.Offset(len(log.msgs)) {
			t.find("claim", "cursor %s is past the end of its segment", c.first.key)
			return
		}
		if after.Committed < before.Committed || after.Next < before.Next {
			t.find("claim", "cursor %s goes back", c.first.key)
		}
		begin, end = before.Next, after.Next
	}
	for _, off := range sortedKeys(c.is) {
		h, was := c.is[off], c.was[off]
		if h.claim != nil && (was.claim == nil || was.claim.ID != h.claim.ID) {
			t.claimed(c.record[off], off, was, h)
		}
		if h.retry != nil {
			t.returned(c.record[off], off, was, h.retry)
		}
		if _, held := c.was[off]; !held && (off < begin || off >= end) {
			t.find("claim", "%s-%d was done and is claimable again", c.seg, off)
		}
	}
	t.inOrder(c)
	if t.m.w.often(Floods) {
		t.selected(c)
	}
	over := slices.Collect(maps.Keys(c.was))
	for off := begin; off < end; off++ {
		over = append(over, off)
	}
	slices.Sort(over)
	for _, off := range over {
		if _, still := c.is[off]; still {
			continue
		}
		f := finishedMsg{cursor: fresh, off: off, expired: t.m.over(log, off, t.now) || unwanted(t.m.subs[c.sub], &log.msgs[off])}
		if cl := c.was[off].claim; cl != nil {
			f.claim = cl.ID
		}
		t.finished = append(t.finished, f)
	}
}

// claimedNow reports whether a message became claimed.
func (c *cursorChange) claimedNow(off queue.Offset) bool {
	is, was := c.is[off].claim, c.was[off].claim
	return is != nil && (was == nil || was.ID != is.ID)
}

// inOrder holds that a message is claimed after all others of its key, or together with them, and while none is in flight.
func (t *txn) inOrder(c *cursorChange) {
	if sub := t.m.subs[c.sub]; sub == nil || !sub.OrderedByKey() {
		return
	}
	byKey := make(map[string][]queue.Offset) // what is not done
	msgs := t.m.logs[c.seg].msgs
	_, left := t.m.undone(record.CursorKey(c.sub, c.seg))
	for _, off := range sortedKeys(left) {
		if msgs[off].key != "" && !t.m.over(t.m.logs[c.seg], off, t.now) {
			byKey[msgs[off].key] = append(byKey[msgs[off].key], off)
		}
	}
	for _, off := range sortedKeys(c.is) {
		if !c.claimedNow(off) {
			continue
		}
		for _, other := range byKey[msgs[off].key] {
			inFlight := left[other].claim != nil && left[other].expires > t.now
			if !c.claimedNow(other) && (other < off || inFlight) {
				t.find("order", "%s-%d is claimed while %d of its key is not done", c.seg, off, other)
			}
		}
	}
}

// freshCursor is the cursor that a subscription starts with in a segment.
func (m *model) freshCursor(c *record.Cursor) *record.Cursor {
	from := queue.Offset(0)
	sub, seg, log := m.subs[c.Subscription], m.segments[c.Segment], m.logs[c.Segment]
	if sub != nil && seg != nil && log != nil {
		from = sub.StartOffset(seg, &record.Head{Next: queue.Offset(len(log.msgs))})
	}
	return &record.Cursor{Subscription: c.Subscription, Segment: c.Segment, Committed: from, Next: from}
}

// claimed judges a new hold on one offset.
func (t *txn) claimed(c *record.Cursor, off queue.Offset, was, is offsetState) {
	id := queue.MessageID{Segment: c.Segment, Offset: off}
	attempts := uint32(0)
	switch {
	case was.claim != nil:
		attempts = was.claim.Attempt
		if was.expires > t.now {
			t.find("two claims", "%s is claimed anew %s before its claim ends", id, was.expires.Sub(t.now))
		}
		if sub := t.m.subs[c.Subscription]; sub != nil && sub.RedeliverAt(attempts, was.expires) > t.now {
			t.find("claim", "%s is claimed before the backoff ends", id)
		}
	case was.retry != nil:
		attempts = was.retry.Attempts
		if was.retry.NotBefore > t.now {
			t.find("claim", "%s is claimed %s before its pause ends", id, was.retry.NotBefore.Sub(t.now))
		}
	}
	if is.claim.Attempt != attempts+1 {
		t.find("claim", "%s was delivered %d times, and its claim says %d", id, attempts, is.claim.Attempt)
	}
	if before, known := t.m.claims[is.claim.ID]; known && before.cursor != record.CursorKey(c.Subscription, c.Segment) {
		t.find("claim", "claim %s is in two cursors", is.claim.ID)
	}
	t.m.claims[is.claim.ID] = made{record.CursorKey(c.Subscription, c.Segment), t.now}
	sub := t.m.subs[c.Subscription]
	if sub != nil && sub.MaxDeliveries > 0 && int(is.claim.Attempt) > sub.MaxDeliveries {
		t.find("claim", "%s is delivered %d times, more than %d", id, is.claim.Attempt, sub.MaxDeliveries)
	}
}

// returned judges one offset that is a retry: it was delivered as often as it says, or once less if it
// was given back uncounted.
func (t *txn) returned(c *record.Cursor, off queue.Offset, was offsetState, is *record.Retry) {
	switch {
	case was.retry != nil && was.retry.Attempts == is.Attempts:
	case was == offsetState{} && is.Attempts == 0 && (t.m.subs[c.Subscription].TracksKeys() || t.m.subs[c.Subscription].Fair): // passed over for its key
	case was.claim != nil && (is.Attempts == was.claim.Attempt || is.Attempts+1 == was.claim.Attempt):
	default:
		t.find("claim", "%s-%d is given back as delivered %d times", c.Segment, off, is.Attempts)
	}
}

func (m *model) moveToDeadLetters(cursor meta.Key, off queue.Offset) {
	if m.deadLettered[cursor] == nil {
		m.deadLettered[cursor] = make(map[queue.Offset]bool)
	}
	if m.deadLettered[cursor][off] {
		m.w.find("dead letter", "offset %d of %s was moved twice", off, cursor)
	}
	m.deadLettered[cursor][off] = true
}

// done reports whether a claim's offset is done in the truth; held whether the claim still holds it.
func (m *model) done(claim queue.ClaimID, off queue.Offset) (done, held bool) {
	by, ok := m.claims[claim]
	if !ok {
		return false, false
	}
	if m.gone[by.cursor] {
		return true, false
	}
	next, left := m.undone(by.cursor)
	state, undone := left[off]
	return !undone && off < next, undone && state.claim != nil && state.claim.ID == claim
}

// undoneOf is undone for a subscription, which may not have come to the segment yet.
func (m *model) undoneOf(sub *record.Subscription, seg queue.SegmentID) (next queue.Offset, left map[queue.Offset]offsetState) {
	if next, left = m.undone(record.CursorKey(sub.ID, seg)); next == 0 {
		next = m.freshCursor(&record.Cursor{Subscription: sub.ID, Segment: seg}).Next
	}
	return next, left
}

// undone reads the messages of a cursor that are not done, below the first one that was never claimed.
func (m *model) undone(first meta.Key) (next queue.Offset, left map[queue.Offset]offsetState) {
	left = make(map[queue.Offset]offsetState)
	for c, err := range meta.Records[*record.Cursor](m.w.background(), m.w.truth, meta.Range{PK: first.PK}) {
		if err != nil {
			m.w.find("store rules", "reading %s: %v", first, err)
			break
		}
		maps.Copy(left, offsetStates(c))
		if c.Leaf == "" {
			next = c.Next
		}
	}
	return next, left
}
