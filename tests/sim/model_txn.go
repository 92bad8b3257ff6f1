package sim

import (
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// txn collects the changes of one request while they are checked.
type txn struct {
	m   *model
	now queue.Millis
	// appended holds the messages that were added to heads.
	appended []appendedMsg
	cursors  []*change
	pages    []*record.RefPage
	// replaced holds the pages that were changed or removed.
	replaced []*record.RefPage
	// left and entered hold the messages that left or entered the delayed index.
	left, entered []waitingMsg
	// finished holds the offsets that became done.
	finished []finishedMsg
	// renewed is the name of the lease that the request renewed without a change of its holder.
	renewed string
}

type appendedMsg struct {
	log *segmentLog
	at  queue.MessageID
	ref *record.Ref
	msg loggedMessage
}

type waitingMsg struct {
	topic   queue.TopicID
	entry   *record.Delayed
	msg     loggedMessage
	expires queue.Millis
}

type finishedMsg struct {
	cursor *record.Cursor
	off    queue.Offset
	claim  queue.ClaimID // zero if no claim held it
	// expired means that the message may leave without an ack.
	expired bool
	// excused means that its consumer has announced a stop.
	excused bool
	// skipped means that an operator's skip finished the message.
	skipped bool
}

func (t *txn) violation(rule, format string, args ...any) { t.m.w.violation(rule, format, args...) }

// checkHead checks the change of a head, and adds the appended messages to the log.
func (t *txn) checkHead(c *change) {
	after, ok := c.after.(*record.Head)
	if !ok {
		gone, _ := c.before.(*record.Head)
		if gone != nil && t.m.longEmpty(gone) {
			t.m.log(gone.Segment).removed = true
		}
		if gone == nil || !t.m.mayRemove(t.m.log(gone.Segment)) {
			t.violation("log", "the head of %s is gone", c.key)
		}
		return
	}
	if err := after.Check(); err != nil {
		t.violation("records", "%v", err)
	}
	log := t.m.log(after.Segment)
	before, ok := c.before.(*record.Head)
	if !ok {
		if after.Next != 0 || len(log.msgs) > 0 {
			t.violation("log", "a new head for %s, which holds messages", after.Segment)
		}
		return
	}
	switch {
	case after.Next < before.Next:
		t.violation("log", "%s goes back from %d to %d", after.Segment, before.Next, after.Next)
		return
	case after.Epoch < before.Epoch || before.Sealed && !after.Sealed:
		t.violation("fencing", "%s goes back to an older epoch or is unsealed", after.Segment)
	case before.Sealed && after.Next != before.Next:
		t.violation("fencing", "%s accepts a commit after it was sealed", after.Segment)
	}
	t.m.lastAppend = before.LastAppend
	t.applyAppends(log, before, after)
	t.checkTruncation(log, after.Start)
	if after.TailFirst != before.TailFirst {
		if t.m.pageAt(log.id, before.TailFirst) == nil && (after.TailFirst <= log.start || t.m.mayRemove(log)) {
			t.m.released(before.Tail)
			return
		}
		t.m.checkPages(log, before.TailFirst, after.TailFirst)
	}
	t.m.checkTail(log, after)
}

// applyAppends adds the refs that were appended between before and after to the log.
func (t *txn) applyAppends(log *segmentLog, before, after *record.Head) {
	n := uint64(after.Next - before.Next)
	refs := after.Tail
	if page := t.m.pageAt(log.id, before.Next); n > 0 && len(refs) == 0 && page != nil {
		refs = page.Refs // the append itself rolled them into a page
		t.m.w.count("appends to pages")
	}
	i := len(refs)
	for n > 0 && i > 0 && uint64(refs[i-1].Count) <= n {
		i--
		n -= uint64(refs[i].Count)
	}
	if n > 0 {
		t.violation("log", "%s counts %d messages more than its refs", log.id, n)
		return
	}
	off := before.Next
	for ; i < len(refs); i++ {
		ref := &refs[i]
		msgs, what := t.m.read(ref)
		if what != "" {
			t.violation("durable", "%s-%d was committed, but %s", log.id, off, what)
			msgs = make([]loggedMessage, ref.Count)
		}
		log.refs = append(log.refs, placedRef{*ref, off})
		t.m.noteCompression(log, off, ref)
		for _, msg := range msgs {
			at := queue.MessageID{Segment: log.id, Offset: off}
			log.msgs = append(log.msgs, msg)
			if what == "" {
				t.appended = append(t.appended, appendedMsg{log, at, ref, msg})
			}
			off++
		}
	}
}

// noteDelayedEntry notes which messages left or entered an entry of the delayed index.
func (t *txn) noteDelayedEntry(c *change) {
	live := func(r meta.Record) map[string]waitingMsg {
		out := make(map[string]waitingMsg)
		d, ok := r.(*record.Delayed)
		if !ok || len(d.Waiting()) == 0 {
			return out // the bytes of an emptied entry may be gone
		}
		msgs, what := t.m.read(&d.Ref)
		if what != "" {
			t.violation("durable", "a delayed entry %s was put, but %s", d.Key(), what)
			return out
		}
		for i, msg := range msgs {
			if !slices.Contains(d.Removed, uint32(i)) {
				out[msg.uid] = waitingMsg{d.Topic, d, msg, d.Ref.MinExpires}
			}
		}
		return out
	}
	if d, ok := c.before.(*record.Delayed); ok {
		t.m.released(d.Waiting())
	}
	before, after := live(c.before), live(c.after)
	for _, uid := range sortedKeys(before) {
		if _, ok := after[uid]; !ok {
			t.left = append(t.left, before[uid])
		}
	}
	for _, uid := range sortedKeys(after) {
		if old, ok := before[uid]; !ok || old.msg.edit != after[uid].msg.edit {
			t.entered = append(t.entered, after[uid])
		}
	}
}

// checkCombined checks the rules that span several records of the request.
func (t *txn) checkCombined() {
	t.m.checkReplacedPages(t.replaced)
	for _, page := range t.pages {
		head, _, err := meta.Fetch[*record.Head](t.m.w.background(), t.m.w.rawMeta, record.HeadKey(page.Segment))
		if err != nil || head.TailFirst < page.Next() {
			t.violation("log", "page %s overlaps the tail of its head", page.Key())
		}
	}
	entered := make(map[string]bool)
	for i := range t.entered {
		entered[t.entered[i].msg.uid] = true
		t.checkEntered(&t.entered[i])
	}
	appended := make(map[string]bool)
	switch {
	case t.isForward():
		t.checkCopies()
	case len(t.cursors) > 0 && !t.isHandoff():
		t.checkDeadLetters(t.appended)
	default:
		for i := range t.appended {
			a := &t.appended[i]
			appended[a.msg.uid] = true
			t.checkPlaced(a)
		}
		t.checkDeadLetters(nil)
	}
	for i := range t.left {
		l := &t.left[i]
		s := t.m.state(l.msg.uid, l.topic)
		switch {
		case entered[l.msg.uid]:
		case appended[l.msg.uid]:
			s.waiting = false
		case l.expires != 0 && l.expires <= t.now:
			s.waiting, s.expired = false, true
		case t.m.w.load.cancelling(l.msg.uid):
			s.waiting, s.cancelled = false, true
		case t.isWithdrawal(l.topic):
			delete(t.m.sent[l.msg.uid].states, l.topic)
		case t.m.pastDeletionGrace(l.topic):
			s.waiting, s.removed = false, true
		default:
			t.violation("delayed", "%s disappeared from the delayed index", l.msg.uid)
		}
	}
}

// isHandoff reports whether a request that changes a cursor appends to the cursor's own segment, and so claims new
// messages for a waiting long poll. Dead letters go to another topic.
func (t *txn) isHandoff() bool {
	cursor, _ := latestRecord(t.cursors[0]).(*record.Cursor)
	return len(t.appended) > 0 && t.appended[0].log.id == cursor.Segment
}

// checkEntered checks a message that is added to the delayed index, or moved within it.
func (t *txn) checkEntered(e *waitingMsg) {
	s := t.m.state(e.msg.uid, e.topic)
	if s.leftIndex() {
		t.violation(t.m.duplicateRule(e.msg.uid, s), "%s is in the delayed index again, after it was %s (by %s, late: %v)",
			e.msg.uid, s, t.m.cause.label, t.m.cause.late)
	}
	if s.waiting && !slices.ContainsFunc(t.left, func(l waitingMsg) bool { return l.msg.uid == e.msg.uid }) && s.entry != e.entry.ID {
		t.violation("delayed twice", "%s is in the delayed index twice", e.msg.uid)
	}
	s.waiting, s.entry = true, e.entry.ID
	t.m.checkNotRejected(e.msg.uid)
	t.m.checkEdit(&e.msg)
}

func (s *messageState) String() string {
	switch {
	case s.placed:
		return "placed at " + s.at.String()
	case s.cancelled:
		return "cancelled"
	case s.expired:
		return "expired"
	case s.removed:
		return "removed with its topic"
	case s.waiting:
		return "waiting"
	}
	return "nowhere"
}

// checkPlaced checks an appended message that is not a dead letter.
func (t *txn) checkPlaced(a *appendedMsg) {
	s := t.m.state(a.msg.uid, a.log.topic)
	left := slices.ContainsFunc(t.left, func(l waitingMsg) bool { return l.msg.uid == a.msg.uid })
	switch {
	case s.placed:
		t.violation(t.m.duplicateRule(a.msg.uid, s), "%s is at %s and now at %s, too (by %s, late: %v)",
			a.msg.uid, s.at, a.at, t.m.cause.label, t.m.cause.late)
	case s.cancelled:
		t.violation("delayed", "%s was cancelled and is now at %s", a.msg.uid, a.at)
	case s.waiting && !left:
		rule := "delayed"
		if r := t.m.duplicateRule(a.msg.uid, s); r == ruleSwitched {
			rule = r
		}
		t.violation(rule, "%s is at %s and still in the delayed index", a.msg.uid, a.at)
	}
	if left && a.ref.VisibleAt() > t.now {
		t.violation("early", "%s is promoted %s before its time", a.msg.uid, a.ref.VisibleAt().Sub(t.now))
	}
	if !left {
		t.checkSequence(a)
	}
	s.placed, s.at = true, a.at
	t.m.checkNotRejected(a.msg.uid)
	t.m.checkEdit(&a.msg)
	t.m.checkBody(&a.msg)
	t.m.checkRouting(a)
}

// checkDeadLetters checks a transaction that changes a cursor. Every appended dead letter must match one message that
// became done, and every message that became done must be dead-lettered, acked, skipped or expired.
func (t *txn) checkDeadLetters(letters []appendedMsg) {
	moved := make(map[queue.MessageID]*appendedMsg)
	for i := range letters {
		a := &letters[i]
		source, _ := batch.Headers(a.ref.Headers).Get(queue.HeaderDeadSourceID)
		id, err := queue.ParseMessageID(source)
		if err != nil || moved[id] != nil {
			t.violation("dead letter", "%s at %s has an invalid or duplicate source ID: %q", a.msg.uid, a.at, source)
			continue
		}
		moved[id] = a
		a.log.msgs[a.at.Offset].deadLetter = true
	}
	for _, f := range t.finished {
		id := queue.MessageID{Segment: f.cursor.Segment, Offset: f.off}
		if a := moved[id]; a != nil {
			if want := &t.m.logs[id.Segment].msgs[id.Offset]; !a.msg.sameBody(want) {
				t.violation("dead letter", "%s moved with a wrong body of %s, and is %s", id, a.msg.uid, want.uid)
			}
			if kind := t.m.w.opKinds[t.m.cause.label]; f.excused && (kind == "claim" || kind == "serve-claim") {
				t.violation("dead letter", "%s is dead-lettered because its claim expired after a stop", id)
			}
			delete(moved, id)
			t.m.moveToDeadLetters(f.cursor.Key(), f.off)
			continue
		}
		if !f.expired && !f.skipped && !t.m.acked[f.claim][f.off] {
			t.violation("left", "%s left subscription %s without an ack (claim %s)", id, f.cursor.Subscription, f.claim)
		}
	}
	for i := range letters {
		for id, a := range moved {
			if a == &letters[i] {
				t.violation("dead letter", "%s was moved to %s and is not done", id, a.at)
			}
		}
	}
}

// isWithdrawal reports whether a produce request is taking back delayed entries, because it has found their topic deleted.
func (t *txn) isWithdrawal(topic queue.TopicID) bool {
	return t.m.topics[topic].State == record.TopicDeleting &&
		slices.ContainsFunc(t.m.w.ops, func(o *op) bool { return o.label == t.m.cause.label && o.kind() == "produce" })
}
