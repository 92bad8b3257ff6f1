package sim

import (
	"maps"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The queue model checks every write of the failover workload against the replica that it changes. This file chooses the
// replica against which a response is checked, and adds the rules that only this workload needs.

const (
	ruleLostOffsets        = "failover: claim of lost offsets"
	ruleLostOffsetsAtOwner = ruleLostOffsets + " through an owner"
)

// replicaFor returns the replica that must agree with the response of an op.
func (w *world) replicaFor(o *op) *replica {
	switch {
	case w.database == nil:
		return w.replica
	case slices.Contains([]string{"produce", "claim", "ack", "release", "extend", "edit", "cancel"}, o.kind()):
		return w.database.promisedTo(o.inst)
	}
	// Reads may show unreplicated writes. Management requests get their barrier from the transports, which do not run here.
	return o.inst.server.replica
}

// promisedTo returns the replica that must have a write whose success an instance reports. With a synchronous standby that is
// the standby, so an early success is found even if no promotion follows.
func (d *database) promisedTo(i *instance) *replica {
	switch {
	case !d.synchronous:
		return i.server.replica
	case d.standby != nil:
		return d.standby
	}
	return d.primary.replica
}

// withReplica calls do while r is the world's replica.
func (w *world) withReplica(r *replica, do func()) {
	if current := w.replica; r != current {
		r.model.learnSent(current.model)
		w.replica = r
		defer func() { w.replica = current }()
	}
	do()
}

// clone returns the model of a copy of the stores. It shares what clients have done, which no failover takes back.
func (m *model) clone() *model {
	c := &model{
		w: m.w, acked: m.acked, operatorModel: m.operatorModel, rollbacks: m.rollbacks, advances: slices.Clone(m.advances),
		order: slices.Clone(m.order), topics: maps.Clone(m.topics), subs: maps.Clone(m.subs), claims: maps.Clone(m.claims),
		deadLettered: cloneValues(m.deadLettered, maps.Clone), fifoClaimed: maps.Clone(m.fifoClaimed),
		compressed: maps.Clone(m.compressed), compressedIDs: slices.Clone(m.compressedIDs),
		expiredAtSeek: m.expiredAtSeek,
		lineage:       lineage{segments: maps.Clone(m.segments)},
		reclaim:       m.reclaim.clone(),
	}
	c.sent = cloneValues(m.sent, func(original *sentMessage) *sentMessage {
		s := *original
		s.states = cloneValues(s.states, func(state *messageState) *messageState { return new(*state) })
		return &s
	})
	c.logs = cloneValues(m.logs, func(original *segmentLog) *segmentLog {
		log := *original
		log.msgs, log.refs = slices.Clone(log.msgs), slices.Clone(log.refs)
		return &log
	})
	c.rates = cloneValues(m.rates, func(original *rateHistory) *rateHistory {
		h := *original
		h.uses = cloneValues(h.uses, slices.Clone)
		return &h
	})
	return c
}

func cloneValues[K comparable, V any](m map[K]V, clone func(V) V) map[K]V {
	out := make(map[K]V, len(m))
	for k, v := range m {
		out[k] = clone(v)
	}
	return out
}

// learnSent adds the messages that clients have created since m was cloned or was last the newest model.
func (m *model) learnSent(newest *model) {
	if len(m.sent) == len(newest.sent) {
		return
	}
	for uid, s := range newest.sent {
		if m.sent[uid] == nil {
			m.sent[uid] = &sentMessage{uid: uid, call: s.call, pos: s.pos, states: make(map[queue.TopicID]*messageState)}
		}
	}
}

func (f *failovers) changed(all []change) {
	w := f.w
	if cursor := f.cursorBeyondHead(all); cursor != nil {
		rule := ruleLostOffsets
		if w.opKinds[w.model.cause.label] == "serve-claim" {
			rule = ruleLostOffsetsAtOwner
		}
		w.violation(rule, "%s moves %s to %d, beyond the end of its segment", w.model.cause.label, cursor.Key(), cursor.Next)
	}
	if _, merged := all[0].before.(*record.RefPage); merged && w.database.standby != nil && all[0].before != all[0].after {
		w.count("pages compacted without the standby")
	}
	if w.result.Finding == nil { // the queue model cannot follow a cursor beyond its log
		w.model.checkChanges(all)
	}
}

func (f *failovers) cursorBeyondHead(all []change) *record.Cursor {
	for _, c := range all {
		if cursor, ok := c.after.(*record.Cursor); ok && cursor.Leaf == "" {
			head, _, err := meta.Fetch[*record.Head](f.w.background(), f.w.rawMeta, record.HeadKey(cursor.Segment))
			if err == nil && cursor.Next > head.Next {
				return cursor
			}
		}
	}
	return nil
}

// isForward reports whether a request finishes messages of a subscription that is forwarded. It may also hand the copies off.
func (t *txn) isForward() bool {
	if len(t.finished) == 0 || len(t.appended) == 0 {
		return false
	}
	sub := t.m.subs[t.finished[0].cursor.Subscription]
	return sub != nil && sub.Trigger != nil && sub.Trigger.Topic != ""
}

// checkCopies checks that each destination gets exactly the messages that its subscription finishes, each for the first time.
func (t *txn) checkCopies() {
	copies := slices.Clone(t.appended)
	for _, f := range t.finished {
		original := &t.m.logs[f.cursor.Segment].msgs[f.off]
		to := t.m.w.load.topicID(t.m.subs[f.cursor.Subscription].Trigger.Topic)
		i := slices.IndexFunc(copies, func(a appendedMsg) bool { return a.log.topic == to && a.msg.sameBody(original) })
		if i < 0 {
			if !f.expired {
				t.violation(ruleForwardSkipped, "%s is finished without a copy", original.uid)
			}
			continue
		}
		state := t.m.state(original.uid, copies[i].log.topic)
		if state.placed {
			t.violation(ruleForwardOnce, "%s is at %s and now at %s, too", original.uid, state.at, copies[i].at)
		}
		state.placed, state.at = true, copies[i].at
		copies = slices.Delete(copies, i, i+1)
		if !t.m.w.healed.Load() {
			t.m.w.count("messages forwarded")
		}
	}
	if len(copies) > 0 {
		t.violation(ruleForwardOnce, "%s is copied, but not finished", copies[0].msg.uid)
	}
}
