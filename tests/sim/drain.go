package sim

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/background/fsck"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/delaytest"
)

// topicID returns the ID of the topic that currently has the name, or "".
func (l *workload) topicID(name string) queue.TopicID {
	rec, _, err := meta.Fetch[*record.Name](l.w.background(), l.w.rawMeta, record.NameKey(name))
	if err != nil {
		return ""
	}
	return rec.Topic
}

// drain stops the faults, lets in-flight requests arrive, and consumes all messages of all subscriptions. It then
// checks that nothing was lost or leaked.
func (w *world) drain() {
	w.logf("faults have stopped")
	for _, i := range w.instances {
		w.resume(i)
	}
	w.healed.Store(true)
	if w.peers != nil {
		w.peers.heal()
	}
	if w.database != nil {
		w.database.heal()
	}
	if f, ok := w.scenario.(*fanOuts); ok {
		f.heal()
	}
	if w.jobs != nil {
		w.jobs.heal()
	}
	w.runUntilIdle()
	for w.result.Finding == nil && w.deliverLate() {
		w.runUntilIdle()
	}
	if w.frequent(Reverts) {
		w.finishReverts()
	}
	time.Sleep(2 * time.Minute)
	w.runUntilIdle()
	w.instances = []*instance{w.newInstance()}
	w.finishSeeks()
	if w.frequent(Rates) {
		w.load.shortenLongRates()
	}
	if w.scenario != nil {
		w.scenario.drain()
		return
	}
	if w.streams != nil {
		w.streams.drain()
		return
	}
	w.drainQueues()
}

// drainQueues is the end of a run that the queue model checks.
func (w *world) drainQueues() {
	for _, t := range w.load.topics {
		w.load.createTopic(t)
		w.runUntilIdle()
	}
	w.promoteAll()
	w.runLeader()
	if w.rec.enabled() {
		w.readAll()
	}
	// The dead-letter topic comes last.
	for _, t := range w.load.topics {
		for _, s := range w.load.subs(t.name) {
			w.drainSub(t.name, s)
		}
	}
	w.checkNoneLost()
	if w.result.Finding == nil {
		w.model.audit()
		w.fsck()
		w.checkGarbageCollection()
		w.fsck()
	}
}

// runUntilIdle serves requests until no op is in progress.
func (w *world) runUntilIdle() {
	for w.quiesce(); len(w.ops) > 0 && w.result.Finding == nil; w.quiesce() {
		w.step++
		if !w.serveOne() {
			time.Sleep(50 * time.Millisecond)
		}
		if w.stalled() {
			w.violation("end", "ops do not terminate: %s", w.ops[0].description)
			return
		}
	}
}

func (w *world) promoteAll() {
	for range 50 {
		var next queue.Millis
		err := w.runOp("promote", func(ctx context.Context, s *system.System) (err error) {
			_, next, err = delaytest.PromoteAll(ctx, s.Delay)
			return err
		}, nil)
		if err != nil {
			w.violation("delayed", "promotion fails after faults have stopped: %v", err)
		}
		if next == 0 || w.result.Finding != nil {
			return
		}
		time.Sleep(time.Minute)
	}
	w.violation("delayed", "the delayed index does not become empty")
}

// subs returns the stored subscriptions of a topic.
func (l *workload) subs(topic string) []*record.Subscription {
	return l.w.model.subsOf(l.topicID(topic))
}

func (m *model) subsOf(topic queue.TopicID) []*record.Subscription {
	page, err := m.w.rawMeta.Query(m.w.background(), meta.Range{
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

// spec returns the configuration with which clients create a subscription.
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

const (
	ruleLate = "late"
	// drainPause is the time between two claims that find nothing although a message is claimable.
	drainPause = 5 * time.Second
	// maxDrainLateness is how long claims may find nothing. It allows for the entries that a faster clock has written, and for a
	// distribution or a rate limit that keeps claims away for some seconds.
	maxDrainLateness = 20 * time.Second
)

// drainSub claims and acks until a subscription has no messages left. Time passes only until the next message is due, so that the expiry
// of a claim cannot hide that its messages should have been claimable earlier.
func (w *world) drainSub(topic string, sub *record.Subscription) {
	const enough = 60
	var late time.Duration
	for best, stalled := w.countUnfinished(topic, sub), 0; stalled < enough; stalled++ {
		left := w.countUnfinished(topic, sub)
		if left == 0 || w.result.Finding != nil {
			return
		}
		if left < best {
			best, stalled, late = left, 0, 0
		}
		var got consume.Claimed
		req := consume.ClaimRequest{Topic: topic, Subscription: sub.Name, MaxMessages: 500, MaxBytes: queue.MaxClaimBytes}
		req.FIFO = w.claimsAsFIFO(sub.Name)
		spec := w.load.spec(topic, sub.Name)
		recorded := w.rec.claim(spec, 0)
		_ = w.runOp(fmt.Sprintf("drain %s/%s, %d left", topic, sub.Name, left), func(ctx context.Context, s *system.System) (err error) {
			got, err = s.Consume.Claim(ctx, req)
			return err
		}, func(o *op) {
			for i := range got.Deliveries {
				w.load.checkDelivery(o, &got.Deliveries[i], &req)
			}
			if o.ok() {
				w.rec.endClaim(o, recorded, spec, got.Deliveries)
			}
		})
		if len(got.Deliveries) == 0 {
			late = w.awaitClaimable(sub, late, got.More)
			continue
		}
		w.load.ack(&heldClaim{sub: spec, receipts: receiptsOf(got.Deliveries)})
		w.runUntilIdle()
	}
	w.violation("drain", "%s/%s cannot be drained: %d left", topic, sub.Name, w.countUnfinished(topic, sub))
}

// awaitClaimable lets time pass after an empty claim. late is how long claims have missed a claimable message; it returns the new value.
func (w *world) awaitClaimable(sub *record.Subscription, late time.Duration, more bool) time.Duration {
	now := w.instances[0].now()
	state := w.model.stateOf(sub, now)
	claimable := state.claimable()
	if len(claimable) == 0 {
		time.Sleep(max(state.nextChange(), now.Add(drainPause)).Sub(now))
		return 0
	}
	if late >= maxDrainLateness {
		until := w.model.lateUntil(func(l indexedLeaf) bool { return l.sub == sub.ID })
		if until <= now {
			w.violation(ruleLate, "%s has been claimable for %s, but the claims of %s find nothing", claimable[0].id, late, sub.Name)
			return late
		}
		time.Sleep(until.Sub(now)) // a settle has failed, and its client has not repeated it
		return 0
	}
	time.Sleep(drainPause)
	if more {
		return late
	}
	return late + drainPause
}

// countUnfinished counts the messages of a subscription that are neither done nor expired.
func (w *world) countUnfinished(topic string, sub *record.Subscription) int {
	n := 0
	id := w.load.topicID(topic)
	for _, seg := range w.model.order {
		log := w.model.logs[seg]
		if log.topic != id {
			continue
		}
		next, left := w.model.unfinishedOf(sub, seg)
		for i := range log.msgs {
			off := queue.Offset(i)
			_, undone := left[off]
			if (undone || off >= next) && !w.model.mayBeDropped(sub, log, off, w.clients.now()) {
				n++
			}
		}
	}
	return n
}

// checkNoneLost checks that every acknowledged message is accounted for.
func (w *world) checkNoneLost() {
	for _, uid := range sortedKeys(w.model.sent) {
		l := w.model.sent[uid]
		if l.call == nil || !l.call.outcomes[l.pos].acked || w.result.Finding != nil {
			continue
		}
		if w.database != nil && w.database.mayLose[uid] && !w.model.everStored(uid) {
			w.count("acknowledged messages lost")
			continue
		}
		somewhere := false
		for _, s := range l.states {
			somewhere = somewhere || s.leftIndex() || s.waiting && !w.inCurrentTopic(l, s)
		}
		if !somewhere {
			w.violation("account", "%s was acknowledged, but is lost", uid)
		}
	}
	if w.result.Finding == nil {
		w.logf("every message is accounted for: %d", len(w.model.sent))
	}
}

// inCurrentTopic reports whether s belongs to a topic that still has its name. Messages in the delayed index of a
// deleted topic are never promoted.
func (w *world) inCurrentTopic(l *sentMessage, s *messageState) bool {
	for id, have := range l.states {
		if have == s {
			return slices.ContainsFunc(w.load.topics, func(t *topicSpec) bool { return w.load.topicID(t.name) == id })
		}
	}
	return false
}

// fsck runs the consistency check. Harmless leftovers are allowed, because checkGarbageCollection covers them.
func (w *world) fsck() {
	if w.result.Finding != nil {
		return
	}
	system := system.New(system.Deps{Meta: w.rawMeta, Blob: w.rawBlobs, Profile: system.Profile{PayloadTTL: true}})
	_, err := system.Check(w.background(), w.rawMeta, nil, fsck.Options{Data: true}, &fsckSink{w})
	if err != nil {
		w.violation("fsck", "fsck failed: %v", err)
	}
}

// fsckSink turns the findings of fsck into violations.
type fsckSink struct{ w *world }

// Found implements fsck.Sink.
func (c *fsckSink) Found(f *fsck.Finding) error {
	if !f.Harmless {
		c.w.violation("fsck", "%+v", *f)
	}
	return nil
}

// Progress implements fsck.Sink.
func (c *fsckSink) Progress(*fsck.Summary) error { return nil }
