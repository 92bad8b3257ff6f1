package sim

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	ruleForwardOnce = "forward: once"
	// ruleForwardSkipped applies if a message never arrives, or if a later message of its key arrives first.
	ruleForwardSkipped = "forward: skipped"
	// ruleDedupOutcome applies if a transaction records another offset than its append gets.
	ruleDedupOutcome = "dedup: outcome"
)

// forwardModel is the expected state of the forward workload.
type forwardModel struct {
	source *topicSpec
	// produced has the messages of the source's log, by UID.
	produced     map[string]loggedMessage
	destinations []*destination
	// replaced has the states of subscription IDs that a seek or a deletion has ended. A dispatcher that has yet to notice
	// may still forward their messages, each once and in order.
	replaced []*destination
	// drops is the count of the dropper's trigger, if the run has one.
	hasDropper bool
	drops      uint64
}

// destination is the expected state of a topic that is forwarded to.
type destination struct {
	*topicSpec
	spec *subSpec
	sub  *record.Subscription
	// owed has the UIDs that have yet to be forwarded, and delayed those that have yet to be promoted, in order for each key.
	owed, delayed map[string][]string
	// stored has the UIDs of the messages in the log or the delayed index, and windows their publish times by dedup ID.
	stored  map[string]bool
	windows map[string][]queue.Millis
}

func newDestination(t *topicSpec, s *subSpec) *destination {
	return &destination{
		topicSpec: t, spec: s, sub: &record.Subscription{SubscriptionConfig: s.config},
		owed: make(map[string][]string), delayed: make(map[string][]string), stored: make(map[string]bool),
		windows: make(map[string][]queue.Millis),
	}
}

func dedupIDOf(uid string) string {
	_, id, _ := strings.Cut(uid, "@")
	return id
}

// has reports whether the destination has a message, or one with its dedup ID that was published less than a window from it.
func (d *destination) has(uid string, published queue.Millis) bool {
	return d.stored[uid] || slices.ContainsFunc(d.windows[dedupIDOf(uid)], func(other queue.Millis) bool {
		return published.Sub(other).Abs() < d.config.DedupWindow
	})
}

// remembers reports whether the destination must still know all windows of a message's dedup ID. Records of windows that
// have ended may expire, or be replaced by a direct send.
func (d *destination) remembers(uid string, published, now queue.Millis) bool {
	return d.config.DedupWindow == topics.MaxDedupWindow ||
		strings.HasPrefix(dedupIDOf(uid), recurringPrefix) && now.Sub(published) < queue.ProducerWindow-queue.ClockSlack
}

func (f *forwards) changed(all []change) {
	m := f.w.model
	appended, delayed := make(map[queue.TopicID][]loggedMessage), make(map[queue.TopicID][]loggedMessage)
	for _, c := range all {
		switch rec := c.after.(type) {
		case *record.Segment:
			m.log(rec.ID).topic = rec.Topic
			m.segments[rec.ID] = rec
		case *record.Head:
			if before, ok := c.before.(*record.Head); ok {
				topic := m.log(rec.Segment).topic
				appended[topic] = append(appended[topic], f.w.model.readFrom(rec, before.Next)...)
			}
		case *record.Delayed:
			if c.before == nil {
				delayed[rec.Topic] = append(delayed[rec.Topic], f.w.model.readStored(&rec.Ref)...)
			}
		case *record.TriggerState:
			f.checkDrops(c, rec)
		case *record.DedupOutcome:
			f.checkOutcome(rec, all)
		}
	}
	if len(appended)+len(delayed) == 0 {
		return
	}
	f.countSituations(all)
	f.noteProduced(appended[f.topicID(f.source.name)])
	for _, d := range f.destinations {
		if id := f.topicID(d.name); d.config.DefaultDelay > 0 {
			f.checkPromoted(d, appended[id])
			f.checkStored(d, delayed[id])
		} else {
			f.checkStored(f.stateFor(d, all), appended[id])
		}
	}
}

// checkOutcome checks an outcome that is written together with its append.
func (f *forwards) checkOutcome(outcome *record.DedupOutcome, all []change) {
	for _, c := range all {
		if head, ok := c.before.(*record.Head); ok && strings.HasPrefix(outcome.Commit, string(head.Segment)+"/") {
			f.w.count("outcomes written with their append")
			if outcome.Offset != head.Next {
				f.w.violation(ruleDedupOutcome, "%s begins at offset %d, but its outcome has %d", outcome.Commit, head.Next, outcome.Offset)
			}
		}
	}
}

// stateFor returns the state of a destination for the subscription ID whose cursor a request changes.
func (f *forwards) stateFor(d *destination, all []change) *destination {
	for _, old := range f.replaced {
		for _, c := range all {
			if cursor, ok := c.after.(*record.Cursor); ok && old.name == d.name && cursor.Subscription == old.sub.ID {
				return old
			}
		}
	}
	return d
}

func (m *model) readStored(ref *record.Ref) []loggedMessage {
	messages, problem := m.read(ref)
	if problem != "" {
		m.w.violation("durable", "a ref to %s is stored, but %s", ref.Object, problem)
	}
	return messages
}

// readFrom returns a segment's messages from an offset onward.
func (m *model) readFrom(h *record.Head, from queue.Offset) (messages []loggedMessage) {
	for next := from; next < h.Next; {
		offset, refs := h.TailFirst, h.Tail
		if next < h.TailFirst { // a long append puts its refs straight into pages
			page := m.pageAt(h.Segment, next)
			offset, refs = page.First, page.Refs
		}
		for i := range refs {
			if offset >= from {
				messages = append(messages, m.readStored(&refs[i])...)
			}
			offset += queue.Offset(refs[i].Count)
		}
		next = offset
	}
	for _, msg := range messages {
		if h.Sealed || !h.Range.Contains(queue.SlotOf([]byte(msg.key))) {
			m.w.violation("routing", "%s does not belong to %s", msg.uid, h.Segment)
		}
	}
	return messages
}

func (f *forwards) noteProduced(messages []loggedMessage) {
	for _, msg := range messages {
		f.produced[msg.uid] = msg
		for _, d := range slices.Concat(f.destinations, f.replaced) {
			d.expect(&msg)
		}
	}
}

func (d *destination) expect(msg *loggedMessage) {
	if !filteredOut(d.sub, msg) {
		d.owed[msg.key] = append(d.owed[msg.key], msg.uid)
	}
}

// checkStored checks the messages that one request has added to a destination.
func (f *forwards) checkStored(d *destination, messages []loggedMessage) {
	for _, msg := range messages {
		published := f.produced[msg.uid].visible
		if d.sentDirectly(msg.uid) {
			published = msg.visible.Add(-d.config.DefaultDelay)
		}
		if d.stored[msg.uid] || d.has(msg.uid, published) && d.remembers(msg.uid, published, f.w.model.cause.inst.now()) {
			f.w.violation(ruleForwardOnce, "%s already has %s, or its dedup ID", d.name, msg.uid)
		}
		d.stored[msg.uid] = true
		if id := dedupIDOf(msg.uid); id != "" && d.config.DedupWindow > 0 {
			if len(d.windows[id]) > 0 {
				f.w.count("repeats in another window")
			}
			d.windows[id] = append(d.windows[id], published)
		}
	}
	for _, msg := range messages {
		if d.sentDirectly(msg.uid) {
			f.w.count("direct sends")
		} else {
			f.checkForwarded(d, &msg)
		}
	}
}

func (d *destination) sentDirectly(uid string) bool { return strings.HasPrefix(uid, d.name+"/") }

func (f *forwards) checkForwarded(d *destination, msg *loggedMessage) {
	original, owed := f.produced[msg.uid], d.owed[msg.key]
	i := slices.Index(owed, msg.uid)
	if i < 0 || !msg.sameBody(&original) || msg.kind != original.kind || (msg.expires == 0) != (original.expires == 0) {
		f.w.violation("forward: content", "%s gets %+v, which its filter excludes or which differs from %+v", d.name, *msg, original)
		return
	}
	for _, uid := range owed[:i] {
		if !d.has(uid, f.produced[uid].visible) {
			f.w.violation(ruleForwardSkipped, "%s gets %s before %s", d.name, msg.uid, uid)
		}
		f.w.count("duplicates omitted")
	}
	d.owed[msg.key] = owed[i+1:]
	if d.config.DefaultDelay > 0 {
		d.delayed[msg.key] = append(d.delayed[msg.key], msg.uid)
	}
	f.w.forwardedAt = f.w.step
	f.w.count("forwards to " + d.name)
}

// checkPromoted checks the messages that one request has appended to a destination with a delay. The delayed index is
// sorted by the clocks of its writers, so it keeps the order of a key only if those agree.
func (f *forwards) checkPromoted(d *destination, messages []loggedMessage) {
	for _, msg := range messages {
		waiting := d.delayed[msg.key]
		switch i := slices.Index(waiting, msg.uid); {
		case d.sentDirectly(msg.uid):
		case i < 0:
			f.w.violation(ruleForwardOnce, "%s gets %s, which is not in its delayed index", d.name, msg.uid)
		case i > 0 && !f.w.profile.skew:
			f.w.violation(ruleForwardSkipped, "%s promotes %s before %s", d.name, msg.uid, waiting[0])
		case f.w.model.cause.inst.now().Sub(f.produced[msg.uid].visible) < d.config.DefaultDelay-tolerance:
			f.w.violation("forward: delay", "%s promotes %s too early", d.name, msg.uid)
		default:
			d.delayed[msg.key] = slices.Delete(waiting, i, i+1)
		}
	}
}

// checkDrops checks a write of a trigger's state, which both the steps and the dispatchers' leases replace.
func (f *forwards) checkDrops(c change, after *record.TriggerState) {
	var before uint64
	if state, ok := c.before.(*record.TriggerState); ok {
		before = state.Drops.Messages
	}
	if after.Drops.Messages == before {
		return
	}
	f.w.count("drops counted")
	f.drops = after.Drops.Messages
	if f.drops < before || f.drops > uint64(len(f.produced)) {
		f.w.violation("forward: drops", "the count goes from %d to %d, with %d messages produced", before, f.drops, len(f.produced))
	}
}

// countSituations counts the rare situations that a step has met.
func (f *forwards) countSituations(all []change) {
	cursor, isStep := all[0].before.(*record.Cursor)
	if _, shared := all[0].after.(*record.GroupPosition); shared {
		cursor, isStep = all[len(all)-1].before.(*record.Cursor) // see expandGroups
	}
	if !isStep {
		return
	}
	m := f.w.model
	situations := map[string]bool{
		"late forwards":             m.cause.late,
		"forwards from a leaf":      cursor.Leaf != "",
		"forwards from a successor": len(m.segments[cursor.Segment].Predecessors) > 0,
	}
	if head, ok := all[1].after.(*record.Head); ok {
		situations["forwards to a successor"] = len(m.segments[head.Segment].Predecessors) > 0
		situations["uploads forwarded"] = head.Tail[len(head.Tail)-1].Kind == record.RefPayload
	}
	for what, occurred := range situations {
		if occurred {
			f.w.count(what)
		}
	}
}

// missing describes a message that has yet to arrive or be counted as dropped. It returns "" if there is none.
func (f *forwardModel) missing() string {
	for _, d := range f.destinations {
		for _, key := range sortedKeys(d.owed) {
			if waiting := d.delayed[key]; len(waiting) > 0 {
				return fmt.Sprintf("%s has not promoted %s", d.name, waiting[0])
			}
		}
	}
	return f.unforwarded()
}

// unforwarded is like missing, but ignores the messages that wait in a destination's delayed index.
func (f *forwardModel) unforwarded() string {
	for _, d := range f.destinations {
		for _, key := range sortedKeys(d.owed) {
			for _, uid := range d.owed[key] {
				if !d.has(uid, f.produced[uid].visible) {
					return fmt.Sprintf("%s lacks %s", d.name, uid)
				}
			}
		}
	}
	if f.hasDropper && f.drops != uint64(len(f.produced)) {
		return fmt.Sprintf("%d of %d drops are counted", f.drops, len(f.produced))
	}
	return ""
}
