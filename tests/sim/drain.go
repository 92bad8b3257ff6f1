package sim

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// topicID is the topic that a name leads to in the truth; "" if there is none.
func (l *workload) topicID(name string) queue.TopicID {
	rec, _, err := meta.Fetch[*record.Name](l.w.background(), l.w.truth, record.NameKey(name))
	if err != nil {
		return ""
	}
	return rec.Topic
}

// drain heals everything, lets what is still on its way arrive, and takes all messages out of all
// subscriptions: whatever is left then was lost.
func (w *world) drain() {
	w.say("everything is healed")
	for _, i := range w.instances {
		w.resume(i)
	}
	w.healed.Store(true)
	w.idle()
	for w.result.Finding == nil && w.deliverLate() {
		w.idle()
	}
	time.Sleep(2 * time.Minute)
	w.idle()
	w.instances = []*instance{w.newInstance()}
	if w.scenario != nil {
		w.scenario.drain()
		return
	}
	if w.streams != nil {
		w.streams.drain()
		return
	}
	for _, t := range w.load.topics {
		w.load.createTopic(t)
		w.idle()
	}
	w.promoteAll()
	w.runLeader()
	if w.rec.on() {
		w.readAll()
	}
	// The dead-letter topic comes last.
	for _, t := range w.load.topics {
		for _, s := range w.load.subs(t.name) {
			w.drainSub(t.name, s)
		}
	}
	w.account()
	if w.result.Finding == nil {
		w.model.audit()
		w.fsck()
		w.collect()
		w.fsck()
	}
}

// idle carries on until no op is under way, without faults.
func (w *world) idle() {
	for w.settle(); len(w.ops) > 0 && w.result.Finding == nil; w.settle() {
		w.step++
		if !w.serveOne() {
			time.Sleep(50 * time.Millisecond)
		}
		if w.step > w.opts.Steps+200_000 {
			w.find("end", "ops do not end: %s", w.ops[0].what)
			return
		}
	}
}

func (w *world) promoteAll() {
	for range 50 {
		var next queue.Millis
		err := w.alone("promote", func(ctx context.Context, s *system.System) (err error) {
			_, next, err = s.Delay.PromoteAll(ctx)
			return err
		}, nil)
		if err != nil {
			w.find("delayed", "nothing fails any more, and the backstop cannot promote: %v", err)
		}
		if next == 0 || w.result.Finding != nil {
			return
		}
		time.Sleep(time.Minute)
	}
	w.find("delayed", "the delayed index does not become empty")
}

// subs are the subscriptions of a topic in the truth.
func (l *workload) subs(topic string) []*record.Subscription {
	return l.w.model.subsOf(l.topicID(topic))
}

func (m *model) subsOf(topic queue.TopicID) []*record.Subscription {
	page, err := m.w.truth.Query(m.w.background(), meta.Range{
		PK: record.TopicPK(topic), From: record.SubscriptionPrefix, To: record.SubscriptionRangeEnd, Limit: meta.MaxQueryLimit,
	})
	if err != nil {
		return nil
	}
	var out []*record.Subscription
	for _, item := range page.Items {
		if s, ok := item.Record.(*record.Subscription); ok {
			out = append(out, s)
		}
	}
	return out
}

// spec is how clients made a subscription.
func (l *workload) spec(topic, name string) *subSpec {
	for _, t := range l.topics {
		for _, s := range t.subs {
			if t.name == topic && s.name == name {
				return s
			}
		}
	}
	return nil
}

// drainSub claims and acks until a subscription has nothing left.
func (w *world) drainSub(topic string, sub *record.Subscription) {
	const enough = 60
	for best, stalled := w.left(topic, sub), 0; stalled < enough; stalled++ {
		left := w.left(topic, sub)
		if left == 0 || w.result.Finding != nil {
			return
		}
		if left < best {
			best, stalled = left, 0
		}
		var got consume.Claimed
		req := consume.ClaimRequest{Topic: topic, Subscription: sub.Name, MaxMessages: 500, MaxBytes: queue.MaxClaimBytes}
		spec := w.load.spec(topic, sub.Name)
		recorded := w.rec.claim(spec, 0)
		_ = w.alone(fmt.Sprintf("drain %s/%s, %d left", topic, sub.Name, left), func(ctx context.Context, s *system.System) (err error) {
			got, err = s.Consume.Claim(ctx, req)
			return err
		}, func(o *op) {
			for i := range got.Deliveries {
				w.load.delivered(o, &got.Deliveries[i], &req)
			}
			if o.ok() {
				w.rec.got(o, recorded, spec, got.Deliveries)
			}
		})
		if len(got.Deliveries) == 0 {
			time.Sleep(30 * time.Second)
			continue
		}
		w.load.ack(&claimed{spec, receiptsOf(got.Deliveries)})
		w.idle()
	}
	w.find("drain", "%s/%s cannot be drained: %d left", topic, sub.Name, w.left(topic, sub))
}

// left counts the messages of a subscription that are not done and have not expired.
func (w *world) left(topic string, sub *record.Subscription) int {
	n := 0
	id := w.load.topicID(topic)
	for _, seg := range w.model.order {
		log := w.model.logs[seg]
		if log.topic != id {
			continue
		}
		next, left := w.model.undoneOf(sub, seg)
		for i := range log.msgs {
			off := queue.Offset(i)
			_, undone := left[off]
			if (undone || off >= next) && !w.model.over(log, off, w.clients.now()) {
				n++
			}
		}
	}
	return n
}

// account asks of every message that was acknowledged where it is.
func (w *world) account() {
	for _, uid := range sortedKeys(w.model.sent) {
		l := w.model.sent[uid]
		if l.call == nil || !l.call.outcomes[l.pos].acked || w.result.Finding != nil {
			continue
		}
		somewhere := false
		for _, s := range l.states {
			somewhere = somewhere || s.over() || s.waiting && !w.current(l, s)
		}
		if !somewhere {
			w.find("account", "%s was acknowledged and is nowhere", uid)
		}
	}
	if w.result.Finding == nil {
		w.say("every message is accounted for: %d", len(w.model.sent))
	}
}

// current reports whether a state is of a topic that its name still leads to: what waits in the index of
// a deleted topic waits for ever.
func (w *world) current(l *sentMessage, s *state) bool {
	for id, have := range l.states {
		if have == s {
			return slices.ContainsFunc(w.load.topics, func(t *topicSpec) bool { return w.load.topicID(t.name) == id })
		}
	}
	return false
}
