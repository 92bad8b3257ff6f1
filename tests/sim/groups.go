package sim

import (
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Group commit is always on, but requests rarely meet in one process by chance. This file has the bursts of requests that
// make groups form, the model's check of their members, and the counts that show which situations a run has covered.

// Groups is the value of Options.Often that adds bursts of produce requests. A quarter of the seeds have them anyway.
const Groups = "groups"

// burstProducers is the number of producers that take part in bursts. Half of them use sequences.
const burstProducers = 8

// addBurstProducers adds the producers for bursts to the first topic. Delayed messages never join a group, so that topic
// gets no default delay.
func (l *workload) addBurstProducers() {
	l.topics[0].config.DefaultDelay = 0
	for i := range burstProducers {
		l.bursting = append(l.bursting, &producer{
			id: "g" + string(rune('0'+i)), topic: l.topics[0], idempotency: []idempotencyKind{notIdempotent, bySequence}[i%2],
			bursts: true, last: make(map[string]queue.MessageID),
		})
	}
}

// burst calls start several times, with all new ops on one process and no store request served in between. Sometimes one
// of the clients then cancels its request.
func (l *workload) burst(start func()) bool {
	w := l.w
	first := w.opCount + 1
	l.pinned = l.instance()
	for range 3 + w.rng.IntN(4) {
		start()
		w.quiesce() // the op must be under way before its client retries or cancels it
	}
	l.pinned = nil
	if len(w.ops) > 0 && !w.healed.Load() && w.rng.IntN(4) == 0 {
		if o := pick(l, w.ops); o.number >= first {
			w.logf("%s is canceled by its client", o.label)
			w.count("requests canceled in a burst")
			o.cancel()
		}
	}
	return w.opCount >= first
}

// beginAction starts an action. With a commit interval, claims and acks share cursor updates, so some come in bursts too.
func (l *workload) beginAction(a action) bool {
	if l.w.profile.commitInterval > 0 && (a.name == "claim" || a.name == "settle") && l.w.rng.IntN(3) == 0 {
		return l.burst(func() { a.begin(l) })
	}
	return a.begin(l)
}

// produceBurst starts a burst in the queue workload.
func (l *workload) produceBurst() bool {
	return l.burst(func() {
		switch p := pick(l, l.bursting); {
		case !p.busy:
			l.produceAs(p)
		case p.idempotency == bySequence && p.call.pending == 1 && p.call.mayRetry() && l.w.rng.IntN(4) == 0:
			l.w.count("retries during an attempt") // the client's timeout is shorter than the server's
			l.attemptProduce(p.call)
		}
	})
}

// makeGroupable removes what would keep a call out of a group, except from a few calls.
func (l *workload) makeGroupable(c *produceCall) {
	if l.w.rng.IntN(8) == 0 {
		return
	}
	if c.form != asBatch {
		c.form = asMessages
	}
	for i := range c.messages {
		c.messages[i].HasDelay, c.messages[i].Delay = false, 0
	}
}

// losesResponse decides whether a response is lost on its way to the client, which then retries a call that has succeeded.
func (l *workload) losesResponse(c *produceCall) bool {
	return c.p.bursts && c.p.idempotency == bySequence && l.w.rng.IntN(3) == 0
}

// checkSequence checks that the head records the sequence of the request that appended a message, with offsets that
// include the message and belong to no other request. A retry gets its IDs from there.
func (t *txn) checkSequence(a *appendedMsg) {
	sent := t.m.sent[a.msg.uid]
	if sent == nil || sent.call == nil || sent.call.p.idempotency != bySequence {
		return
	}
	c := sent.call
	head, _, err := meta.Fetch[*record.Head](t.m.w.background(), t.m.w.rawMeta, record.HeadKey(a.log.id))
	if err != nil {
		return
	}
	for _, p := range head.Producers.Of(c.p.id) {
		end := p.First + queue.Offset(p.Count)
		if p.Sequence != c.idempotency.Sequence || a.at.Offset < p.First || a.at.Offset >= end || int(end) > len(a.log.msgs) {
			continue
		}
		if !slices.ContainsFunc(a.log.msgs[p.First:end], func(m loggedMessage) bool { return callOfUID(m.uid) != callOfUID(a.msg.uid) }) {
			return
		}
	}
	t.violation("sequence", "%s is at %s, but the head does not record that for sequence %d of %s",
		a.msg.uid, a.at, c.idempotency.Sequence, c.p.id)
}

// callOfUID returns the part of a message's UID that names its produce call.
func callOfUID(uid string) string {
	call, _, _ := strings.Cut(uid, ".")
	return call
}

// spansCalls reports whether messages come from more than one produce call.
func spansCalls(msgs []loggedMessage) bool {
	return slices.ContainsFunc(msgs, func(m loggedMessage) bool { return callOfUID(m.uid) != callOfUID(msgs[0].uid) })
}

// carriedMessages decodes the messages of a ref from the payload that its append carries. It returns nil if there is none.
func carriedMessages(a *record.Append, ref *record.Ref) []loggedMessage {
	if a.Payload == nil || a.Payload.ID != ref.Object {
		return nil
	}
	msgs, _ := decode(ref, a.Payload.Data[ref.Pos:ref.Pos+ref.Len])
	return msgs
}

// appendedMessages decodes the messages of a ref from the payload of its append, or else from the stores.
func (w *world) appendedMessages(a *record.Append, ref *record.Ref) []loggedMessage {
	msgs := carriedMessages(a, ref)
	if msgs == nil {
		msgs, _ = w.model.read(ref)
	}
	return msgs
}

// groupMessages returns the messages that a request appends if they come from several produce calls, and otherwise nil.
func (w *world) groupMessages(r *request) []loggedMessage {
	if r.append == nil {
		return nil
	}
	var all []loggedMessage
	for i := range r.append.Refs {
		all = append(all, w.appendedMessages(r.append, &r.append.Refs[i])...)
	}
	if !spansCalls(all) {
		return nil
	}
	return all
}

// countGroup counts an event if r is the append of a group.
func (w *world) countGroup(r *request, event string) {
	if w.groupMessages(r) != nil {
		w.count("groups " + event)
	}
}

// countGroupOutcome counts the situations that the append of a group has met in the store.
func (w *world) countGroupOutcome(r *request, late bool, err error) {
	msgs := w.groupMessages(r)
	if msgs == nil {
		return
	}
	var reason meta.Reason
	if failed, ok := meta.AsConditionFailed(err); ok {
		reason = failed.Reason
	}
	a, appended := r.append, err == nil
	var sealedBy string
	switch seg := w.model.segments[a.Segment]; {
	case reason != meta.ReasonSealed || seg == nil:
	case len(seg.Successors) > 1:
		sealedBy = "split"
	case len(seg.Successors) == 1:
		sealedBy = "merge"
	}
	w.countLargeGroup(r, appended, sealedBy)
	head, _, _ := meta.Fetch[*record.Head](w.background(), w.rawMeta, a.Target())
	for event, occurred := range map[string]bool{
		"appended":                  appended,
		"without sequences":         appended && len(a.Members) == 0,
		"with several sequences":    appended && len(a.Members) > 1,
		"with several refs":         appended && len(a.Refs) > 1,
		"with keyless messages":     appended && slices.ContainsFunc(msgs, func(m loggedMessage) bool { return m.key == "" }),
		"with a multi-key member":   appended && slices.ContainsFunc(a.Members, func(m record.Member) bool { return hasSeveralKeys(msgs, m) }),
		"in the object store":       appended && !a.Refs[0].Inline,
		"with a commit interval":    appended && w.profile.commitInterval > 0,
		"after evictions":           appended && len(a.Members) > 0 && head != nil && head.ProducersEvicted,
		"that arrive late":          late,
		"rejected for a retry":      reason == meta.ReasonMemberSequence,
		"rejected after a split":    sealedBy == "split",
		"rejected after a merge":    sealedBy == "merge",
		"rejected by a fence epoch": reason == meta.ReasonFenceEpoch,
	} {
		if occurred {
			w.count("groups " + event)
		}
	}
	for _, msg := range msgs {
		if sent := w.model.sent[msg.uid]; appended && sent != nil && sent.call != nil {
			sent.call.groupedIn = a.Segment
		}
	}
}

func hasSeveralKeys(msgs []loggedMessage, m record.Member) bool {
	return slices.ContainsFunc(msgs[m.First:m.First+m.Count], func(msg loggedMessage) bool { return msg.key != msgs[m.First].key })
}

// countRetry counts an attempt that must find what an earlier one appended as a member of a group.
func (w *world) countRetry(c *produceCall) {
	switch seg := w.model.segments[c.groupedIn]; {
	case seg == nil:
	case seg.Sealed != 0:
		w.count("retries of a member after a split or merge")
	default:
		w.count("retries of a member")
	}
}
