package sim

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/internal/background/maintenance"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/activity"
	"github.com/spillway-mq/spillway/internal/features/framing"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	activityWorkload = "activity"
	// pulledTopic has consumers instead of a trigger, and sealedTopic is the only topic that clients seal.
	pulledTopic, sealedTopic = "pulled", "sealed"
	// handler names the target of the workload's triggers, and onlySub the subscription of each topic.
	handler, onlySub = "handler", "s"
	// maxActivityDelay is long enough for the leader to postpone an entry.
	maxActivityDelay = 25 * time.Minute
)

// activities is the workload in which topics become active and quiet again, while the writers and leaders that maintain the
// activity index fail. Most wake-up events are lost, so the work depends on the index.
type activities struct {
	*triggers
	indexModel
	// upgradeAt is the step from which new processes maintain the index, or 0 if they do. Until then, the run builds up older data.
	upgradeAt int
}

func newActivities(w *world) scenario {
	a := &activities{triggers: &triggers{workload: &workload{w: w}}, indexModel: newIndexModel()}
	if w.precedesIndex() {
		a.upgradeAt = 1 + w.opts.Steps/4
	}
	for _, name := range []string{deadLetterTopic, pulledTopic, sealedTopic, "pushed"} {
		a.topics = append(a.topics, &topicSpec{name: name, config: topics.Config{Delays: record.DelaysAllowed, MaxDelay: maxActivityDelay}})
	}
	for _, act := range []action{
		{name: "produce", weight: 10, begin: func(*workload) bool { return a.send(a.randomTopic()) }},
		{name: "tick", weight: 24, begin: func(*workload) bool {
			return a.tick(pick(a.workload, []time.Duration{0, 0, 4 * time.Millisecond, time.Second}))
		}},
		{name: "quiet", weight: 24, begin: func(*workload) bool { return a.pause() }},
		{name: "claim", weight: 6, begin: func(*workload) bool { return a.consume() }},
		{name: "seek", weight: 2, begin: func(*workload) bool { return a.rewind(a.randomTopic()) }},
		{name: "seal", weight: 1, begin: func(*workload) bool { return w.step > w.opts.Steps/2 && a.seal() }},
		{name: "schedule", weight: 2, begin: func(*workload) bool { return a.changeSchedule() }},
		{name: "start-redrive", weight: 2, begin: func(*workload) bool { return a.startRedrive() }},
	} {
		if !w.disabled(act.name) {
			a.actions, a.weights = append(a.actions, act), append(a.weights, act.weight)
		}
	}
	w.profile.maxOps += len(a.topics) // dispatchers are long-running ops
	w.load, w.triggers, w.activities = a.workload, a.triggers, a
	w.instances = append(w.instances, w.newInstance())
	return a
}

// precedesIndex reports whether a new process does not maintain the index. The first processes start before the scenario exists.
func (w *world) precedesIndex() bool {
	return w.opts.Workload == activityWorkload && w.opts.Seed%3 == 0 && (w.activities == nil || w.activities.upgradeAt != 0)
}

func (a *activities) next() {
	w := a.w
	switch n := w.rng.IntN(12); {
	case w.opCount == 0:
		a.setUp()
	case a.upgradeAt != 0 && w.step >= a.upgradeAt:
		a.upgrade()
	case n < 2 && a.crashAtEntry():
	case n < 8 && a.overtakeLeader():
	case n < 6 && a.dispatch():
	case n == 6 && a.loseEvents():
	default:
		a.draw()
	}
}

// upgrade replaces all processes by ones that maintain the index. Those with the slowest and the fastest clock lead, before the
// last request of an old process sends a message.
func (a *activities) upgrade() {
	w := a.w
	a.resumeAll()
	a.finishOps()
	writer := w.newInstance()
	w.logf("the processes begin to maintain the index")
	a.upgradeAt = 0
	for _, i := range w.instances {
		w.replace(i)
		w.quiesce()
	}
	leaders := slices.SortedFunc(slices.Values(w.instances), func(i, j *instance) int { return cmp.Compare(i.skew, j.skew) })
	w.instances = append(w.instances, writer)
	runOn := func(inst *instance, begin func() bool) {
		a.pinned = inst
		begin()
		a.pinned = nil
		a.finishOps()
	}
	for _, leader := range []*instance{leaders[0], leaders[len(leaders)-1]} {
		runOn(leader, func() bool { return a.tick(0) })
	}
	runOn(writer, func() bool { return a.send(a.randomTopic()) })
	w.replace(writer)
}

// setUp creates the topics without faults. In a new deployment, the first tick has completed the scan before that.
func (a *activities) setUp() {
	w := a.w
	a.resumeAll()
	w.healed.Store(true)
	defer w.healed.Store(false)
	a.await(a.tick(0))
	for _, t := range a.topics {
		a.await(a.createTopic(t))
		config := topics.SubscriptionConfig{VisibilityTimeout: 5 * time.Second}
		if t.name != deadLetterTopic && t.name != pulledTopic {
			config.MaxDeliveries, config.DeadLetterTopic = 1, deadLetterTopic
		}
		a.await(a.createSub(&subSpec{topic: t, name: onlySub, config: config}))
		if t.name != pulledTopic {
			a.await(a.call("add-trigger "+t.name, func(ctx context.Context, s *system.System) error {
				_, _, err := s.Triggers.Put(ctx, t.name, onlySub, trigger.Config{Function: handler, Concurrency: 1, Timeout: 5 * time.Second})
				return err
			}, nil))
		}
	}
}

func (a *activities) resumeAll() {
	for _, i := range a.w.instances {
		a.w.resume(i)
	}
}

func (a *activities) randomTopic() string { return pick(a.workload, a.topics[1:]).name }

func (a *activities) send(topic string) bool {
	uid := fmt.Sprintf("m%d", a.w.opCount)
	delay := pick(a.workload, []time.Duration{0, 0, 0, 0, 5 * time.Second, 90 * time.Second, 14 * time.Minute, maxActivityDelay})
	req := produce.Request{Topic: topic, Messages: []produce.Message{{Body: []byte(uid + "|"), Delay: delay, HasDelay: delay > 0}}}
	return a.call(fmt.Sprintf("produce %s to %s in %s", uid, topic, delay), func(ctx context.Context, s *system.System) error {
		res, err := s.Produce.Produce(ctx, req)
		if err != nil {
			return err
		}
		return res.Runs[0].Err
	}, func(o *op) {
		if o.ok() {
			a.acknowledged = append(a.acknowledged, uid)
		}
	})
}

// tick runs the maintenance with the leader's jobs.
func (a *activities) tick(budget time.Duration) bool {
	w := a.w
	if slices.ContainsFunc(w.ops, func(o *op) bool { return o.kind() == "tick" }) {
		if w.rng.IntN(4) > 0 {
			return false
		}
		w.count("overlapping ticks")
	}
	var report maintenance.Report
	return a.call(fmt.Sprint("tick with the budget ", budget), func(ctx context.Context, s *system.System) (err error) {
		report, err = s.Maintenance.Run(ctx, maintenance.Options{Budget: budget, CheckInterval: 30 * time.Second, Tasks: map[queue.TopicID]maintenance.Task{
			activity.Schedules: func(ctx context.Context) (queue.Millis, error) {
				rep, err := s.Schedules.Tick(ctx)
				return rep.Next, err
			},
			activity.Requests: func(ctx context.Context) (next queue.Millis, _ error) {
				rep, err := s.Scale.Run(ctx)
				if rep.Redrives > 0 {
					err = errors.Join(err, s.Redrive.Run(ctx))
				}
				if rep.Pending() {
					next = s.Maintenance.Clock.Millis()
				}
				return next, err
			},
		}})
		return errors.Join(err, s.Maintenance.Compact.Repack(ctx)) // on servers, an entry stays until its topic is repacked
	}, func(o *op) {
		if o.ok() && report.Unfinished {
			w.count("unfinished ticks")
		}
	})
}

// pause lets the ops end and then lets minutes pass, so that topics become quiet without a writer that stalls.
func (a *activities) pause() bool {
	a.resumeAll()
	a.finishOps()
	time.Sleep(time.Duration(20+a.w.rng.IntN(200)) * time.Second)
	return a.tick(0)
}

// finishOps is runUntilIdle with longer steps of time, because dispatchers wait for many seconds.
func (a *activities) finishOps() {
	w := a.w
	for w.quiesce(); len(w.ops) > 0 && w.result.Finding == nil; w.quiesce() {
		w.step++
		if w.stalled() {
			w.violation("end", "ops do not terminate: %s", w.ops[0].description)
		} else if !w.serveOne() {
			time.Sleep(997 * time.Millisecond)
		}
	}
}

func (a *activities) loseEvents() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.events) == 0 {
		return false
	}
	a.events = nil
	a.w.count("lost events")
	a.w.logf("all events are lost")
	return true
}

// entryWrite returns a write of an index entry that is on its way to the store, or nil.
func (a *activities) entryWrite() *request {
	for _, r := range a.w.requests() {
		if isEntryWrite(r) && r.stage == sent {
			return r
		}
	}
	return nil
}

func isEntryWrite(r *request) bool { return r.write && subjectOfRequest(r) != "" }

// subjectOfRequest returns the subject of the index entry that a request reads or writes, or "".
func subjectOfRequest(r *request) queue.TopicID {
	subject, ok := strings.CutPrefix(r.key, record.ActivityKey("").String())
	if !ok {
		return ""
	}
	return queue.TopicID(subject)
}

// crashAtEntry kills a process just before or after it writes an entry.
func (a *activities) crashAtEntry() bool {
	w, r := a.w, a.entryWrite()
	if r == nil || w.disabled("kill") || w.disabled("process") {
		return false
	}
	who, when := "writers", "before"
	if w.opKinds[r.label] == "tick" {
		who = "leaders"
	}
	if w.rng.IntN(2) == 0 {
		when = "after"
		w.net.serve(r)
		w.logf("%s: %s", r, outcome(r.err))
	}
	w.count(who + " killed " + when + " writing an entry")
	w.replace(r.inst)
	return true
}

// overtakeLeader gives a topic new work between a leader's visit and its write of the entry.
func (a *activities) overtakeLeader() bool {
	w, r := a.w, a.entryWrite()
	if r == nil || w.opKinds[r.label] != "tick" {
		return false
	}
	i := slices.IndexFunc(a.topics, func(t *topicSpec) bool { return a.topicID(t.name) == subjectOfRequest(r) })
	if i < 0 {
		return false
	}
	if w.rng.IntN(4) == 0 {
		a.rewind(a.topics[i].name)
	} else {
		a.send(a.topics[i].name)
	}
	label := opLabel(w.opCount)
	for w.quiesce(); w.result.Finding == nil; w.quiesce() {
		all := w.requests()
		next := slices.IndexFunc(all, func(r *request) bool { return r.label == label })
		if next < 0 {
			break
		}
		w.handle(all[next])
	}
	w.count("leaders overtaken")
	return true
}

func (a *activities) consume() bool {
	return a.call("claim "+pulledTopic, func(ctx context.Context, s *system.System) error {
		got, err := s.Consume.Claim(ctx, consume.ClaimRequest{Topic: pulledTopic, Subscription: onlySub, MaxMessages: 100})
		if err != nil || len(got.Deliveries) == 0 {
			return err
		}
		for i := range got.Deliveries {
			for m, err := range framing.FromDelivery(&got.Deliveries[i]).Messages() {
				if err != nil {
					return err
				}
				a.noteDelivery(m.Body)
			}
		}
		_, err = s.Consume.Ack(ctx, pulledTopic, onlySub, receiptsOf(got.Deliveries))
		return err
	}, nil)
}

// Deliver implements trigger.Target. It rejects the first delivery of some messages, which makes them dead letters.
func (a *activities) Deliver(_ context.Context, b trigger.Batch) (res trigger.Result) {
	a.w.awaitToken()
	for i, m := range b.Messages {
		if uid, _ := uidOf(m.Body); b.Topic != deadLetterTopic && hash(uid)%4 == 0 && !a.isDelivered(uid) {
			res.Failed = append(res.Failed, i)
		} else {
			a.noteDelivery(m.Body)
		}
	}
	return res
}

// rewind makes all messages of a topic unfinished again.
func (a *activities) rewind(topic string) bool {
	return a.seekTo(&subSpec{topic: &topicSpec{name: topic}, name: onlySub}, topics.Start{Kind: topics.StartEarliest})
}

func (a *activities) seal() bool {
	deadLetter := a.w.rng.IntN(2) == 0
	return a.call(fmt.Sprint("seal with dead letters: ", deadLetter), func(ctx context.Context, s *system.System) error {
		_, err := s.Delay.Seal(ctx, sealedTopic, deadLetter)
		return err
	}, nil)
}

func (a *activities) changeSchedule() bool {
	topic := a.randomTopic()
	if a.w.rng.IntN(3) == 0 {
		return a.deleteSchedule(topic)
	}
	when := record.Timing{Interval: pick(a.workload, []time.Duration{4 * time.Minute, maxActivityDelay})}
	return a.call(fmt.Sprint("put-schedule ", topic, " ", when.Interval), func(ctx context.Context, s *system.System) error {
		_, _, err := s.Schedules.Put(ctx, topic, "job", when, record.ScheduledMessage{Body: []byte("scheduled|")})
		return err
	}, nil)
}

func (a *activities) deleteSchedule(topic string) bool {
	return a.call("delete-schedule "+topic, func(ctx context.Context, s *system.System) error {
		if err := s.Schedules.Delete(ctx, topic, "job"); !queue.Is(err, queue.KindNotFound) {
			return err
		}
		return nil
	}, nil)
}

func (a *activities) startRedrive() bool {
	return a.call("start-redrive", func(ctx context.Context, s *system.System) error {
		_, _, err := s.Redrive.Start(ctx, deadLetterTopic, record.RedriveConfig{To: "pushed"})
		return err
	}, nil)
}

// drain checks that ticks alone finish all work, without the repair scan, and that they then empty the index.
func (a *activities) drain() {
	w := a.w
	if w.opCount == 0 {
		return
	}
	if a.upgradeAt != 0 {
		a.upgrade()
	}
	a.loseEvents()
	a.tickUntil(10*time.Minute, ruleIndexCovers, func() string {
		if a.complete {
			return ""
		}
		return "the scan is not complete"
	})
	a.tickUntil(5*time.Minute, ruleIndexDelivers, a.overdueWork)
	for _, t := range a.topics {
		a.await(a.deleteSchedule(t.name))
	}
	a.tickUntil(maxActivityDelay+5*time.Minute, ruleIndexDelivers, func() string {
		if a.unfinished(a.topicID(pulledTopic)) {
			a.await(a.consume())
		}
		if late := a.overdueWork(); late != "" {
			w.violation(ruleIndexDelivers, "%s", late)
		}
		return a.anyWork()
	})
	for _, uid := range a.acknowledged {
		if !a.isDelivered(uid) {
			w.violation("account", "%s was acknowledged, but never delivered", uid)
		}
	}
	// The entry of a deleted schedule stays until it is due. A server looks at a topic once more after its repacking.
	a.tickUntil(maxActivityDelay+compact.RepackInterval, ruleIndexEmpties, func() string {
		if len(a.entries) == 0 {
			return ""
		}
		return fmt.Sprintf("the index has entries for %v", sortedKeys(a.entries))
	})
	w.fsck()
}

// tickUntil runs a tick and its dispatchers every minute, until remaining returns "". That must happen within limit.
func (a *activities) tickUntil(limit time.Duration, rule string, remaining func() string) {
	w := a.w
	for minutes := time.Duration(0); w.result.Finding == nil; minutes += time.Minute {
		next := time.Now().Add(time.Minute)
		a.postponeScan()
		a.await(a.tick(0))
		for a.dispatch() && w.result.Finding == nil {
			a.finishOps()
		}
		left := remaining()
		if left == "" {
			return
		}
		if minutes >= limit {
			w.violation(rule, "after %s of ticks, %s", limit, left)
		}
		time.Sleep(time.Until(next))
	}
}
