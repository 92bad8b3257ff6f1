package sim

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
)

const (
	forwardWorkload = "forward"
	// dropper names the subscription, and its trigger's function, that drops every message.
	dropper = "dropper"
	// recurringPrefix marks the dedup IDs that the source gets throughout a run, and that no direct send uses.
	recurringPrefix = "r"
	// forwardMessageBytes is the topics' max_message_bytes. A larger upload is forwarded as an upload.
	forwardMessageBytes = 10_000
)

// forwards is the workload in which triggers forward one topic to two others, which clients also produce to. A batch
// window keeps them out of cursor groups, so every message is claimed.
type forwards struct {
	*triggers
	forwardModel
	batchWindow time.Duration
}

func newForwards(w *world) scenario {
	f := newForwardSource(w)
	f.batchWindow = time.Millisecond
	names := []string{"plain", "delayed", "dedup", "delayed-dedup"}
	order := w.rng.Perm(len(names))
	f.addDestinations([]string{names[order[0]], names[order[1]]})
	return f
}

func newForwardSource(w *world) *forwards {
	f := &forwards{triggers: &triggers{workload: &workload{w: w}}}
	f.source, f.produced = f.addTopic("source"), make(map[string]loggedMessage)
	return f
}

// addDestinations completes the workload, and makes it that of its world.
func (f *forwards) addDestinations(names []string) {
	w := f.w
	for _, name := range names {
		f.addDestination(name)
	}
	f.hasDropper = w.rng.IntN(3) == 0
	if f.hasDropper {
		f.specs = append(f.specs, &subSpec{topic: f.source, name: dropper})
	}
	f.addActions([]action{
		{name: "produce", weight: 40, begin: func(*workload) bool { return f.write(f.source) }},
		{name: "produce", weight: 12, begin: func(l *workload) bool { return f.write(pick(l, f.destinations).topicSpec) }},
		{name: "tick", weight: 8, begin: func(*workload) bool { f.tick(); return true }},
		{name: "split", weight: 5, begin: (*workload).split},
		{name: "merge", weight: 5, begin: (*workload).merge},
		{name: "compact", weight: 5, begin: (*workload).compact},
	}...)
	w.profile.maxOps = len(f.specs) + min(w.profile.maxOps, 4) // more clients would leave few steps to the dispatchers
	w.load = f.workload
	w.triggers = f.triggers
	w.instances = append(w.instances, w.newInstance())
}

func (f *forwards) addActions(actions ...action) {
	for _, a := range actions {
		if !f.w.disabled(a.name) {
			f.actions = append(f.actions, a)
			f.weights = append(f.weights, a.weight)
		}
	}
}

func (f *forwards) addTopic(name string) *topicSpec {
	t := &topicSpec{name: name, config: topics.Config{MinSegments: 1 + f.w.rng.IntN(2), MaxMessageBytes: forwardMessageBytes}}
	f.topics = append(f.topics, t)
	return t
}

// addDestination adds a topic with the features in its name, and the subscription of the same name that feeds it.
func (f *forwards) addDestination(name string) {
	t := f.addTopic(name)
	if strings.Contains(name, "delayed") {
		t.config.DefaultDelay = time.Duration(1+f.w.rng.IntN(10)) * time.Second
	}
	if strings.Contains(name, "dedup") {
		t.config.DedupWindow = pick(f.workload, []time.Duration{time.Second, topics.MaxDedupWindow}) // the latter outlasts the run
	}
	s := &subSpec{topic: f.source, name: name}
	f.drawFloodSettings(&s.config)
	s.config.Ordering = record.OrderingKey
	s.config.VisibilityTimeout = 5 * time.Second
	f.specs = append(f.specs, s)
	f.destinations = append(f.destinations, newDestination(t, s))
}

func (f *forwards) next() {
	switch n := f.w.rng.IntN(100); {
	case f.w.opCount == 0:
		f.setUp()
	case n < 25 && f.interruptStep():
	case n < 70 && f.dispatch():
	default:
		f.draw()
	}
}

// setUp creates the topics and triggers, without faults.
func (f *forwards) setUp() {
	for _, i := range f.w.instances {
		f.w.resume(i)
	}
	f.w.healed.Store(true)
	defer f.w.healed.Store(false)
	for _, t := range f.topics {
		f.await(f.createTopic(t))
	}
	for _, s := range f.specs {
		addTrigger := f.drawTrigger(s)
		f.await(f.createSub(s))
		f.await(f.call("add-trigger "+s.name, addTrigger, nil))
	}
}

// drawTrigger returns the call that adds a subscription's trigger.
func (f *forwards) drawTrigger(s *subSpec) clientCall {
	c := trigger.Config{
		Topic: s.name, BatchSize: pick(f.workload, []int{3, 20, 1000}), Concurrency: pick(f.workload, []int{1, 4, 8}), Timeout: 10 * time.Second,
		BatchWindow: f.batchWindow,
	}
	if s.name == dropper {
		c.Topic, c.Function = "", dropper
	}
	return func(ctx context.Context, sys *system.System) error {
		_, _, err := sys.Triggers.Put(ctx, s.topic.name, s.name, c)
		return err
	}
}

// isForwardStep reports whether a transaction of this workload is a step of a trigger.Forwarder or of a cursor group.
func isForwardStep(ops []meta.Op) bool {
	ack, ok := ops[0].(record.AckUpdate)
	return ok && ack.All && len(ops) > 1 || isGroupStep(ops)
}

// isGroupStep reports whether a transaction advances a cursor group and writes to destinations.
func isGroupStep(ops []meta.Op) bool {
	return len(ops) > 1 && putsRecord[*record.GroupPosition](ops[0]) && !putsRecord[*record.GroupMembers](ops[1])
}

// interruptStep kills or freezes a process whose step is in flight. It returns false if there is none.
func (f *forwards) interruptStep() bool {
	w, all := f.w, f.w.requests()
	i := slices.IndexFunc(all, func(r *request) bool { return r.forwardStep && !r.inst.frozen })
	switch {
	case i < 0 || w.disabled("process"):
		return false
	case w.rng.IntN(3) == 0:
		w.count("forwarders frozen")
		w.freeze(all[i].inst)
	default:
		w.count("forwarders killed")
		w.replace(all[i].inst)
	}
	return true
}

// write produces to a topic, without retries. The model takes the source's messages from its log, so it also expects
// those whose response was lost.
func (f *forwards) write(t *topicSpec) bool {
	if f.w.rng.IntN(12) == 0 {
		return f.upload(t)
	}
	req := produce.Request{Topic: t.name, Copies: true} // the source passes dedup IDs on without a window
	for i := range pick(f.workload, []int{1, 1, 2, 3, 5, 12}) {
		req.Messages = append(req.Messages, f.drawMessage(t, i, 9000*(f.w.rng.IntN(20)/19), f.w.rng.IntN(2) == 0))
	}
	return f.call("produce "+t.name, func(ctx context.Context, s *system.System) error {
		_, err := s.Produce.Produce(ctx, req)
		return err
	}, nil)
}

func (f *forwards) upload(t *topicSpec) bool {
	// A topic does not store the dedup ID of an uploaded body, so a forward could not pass it on.
	m := f.drawMessage(t, 0, f.w.rng.IntN(2)*forwardMessageBytes, t != f.source)
	return f.call("upload "+t.name, func(ctx context.Context, s *system.System) error {
		topic, err := s.Catalog.Open(ctx, t.name)
		if err != nil {
			return err
		}
		object, err := s.Produce.PutUpload(ctx, topic, bytes.NewReader(m.Body), blob.Expected{Size: int64(len(m.Body))})
		if err != nil {
			return err
		}
		_, err = s.Produce.References(ctx, produce.ReferencesRequest{
			Topic: t.name, Copies: true, References: []produce.Reference{{Object: object, Key: m.Key, Headers: m.Headers, TTL: m.TTL, DedupID: m.DedupID}},
		})
		return err
	}, nil)
}

// drawMessage returns a message whose UID has the form "topic/op.position@dedupID".
func (f *forwards) drawMessage(t *topicSpec, position, padding int, withDedupID bool) produce.Message {
	rng := f.w.rng
	m := produce.Message{Key: fmt.Appendf(nil, "k%d", rng.IntN(6)), Headers: map[string]string{kindHeader: strconv.Itoa(rng.IntN(kinds))}}
	if withDedupID {
		m.DedupID = strconv.Itoa(f.w.opCount + rng.IntN(12)) // concurrent ops compete for the same IDs
		if t == f.source && rng.IntN(3) == 0 {
			m.DedupID = recurringPrefix + strconv.Itoa(rng.IntN(3))
		}
	}
	if rng.IntN(8) == 0 {
		m.TTL = 100 * 24 * time.Hour // outlasts the run
	}
	m.Body = fmt.Appendf(nil, "%s/%d.%d@%s|%s", t.name, f.w.opCount, position, m.DedupID, strings.Repeat("x", padding))
	return m
}

// dropTarget drops and counts every message, as an SNS subscription without a queue does.
type dropTarget struct{}

// Deliver implements trigger.Target.
func (dropTarget) Deliver(ctx context.Context, b trigger.Batch) trigger.Result {
	return trigger.ForwarderOf(&b).Forward(ctx, &b, slices.Repeat([]trigger.Output{{DropReason: "simulated"}}, len(b.Messages)))
}

// drain checks that ticks forward all remaining messages, and that the copies do not depend on the source's objects.
func (f *forwards) drain() {
	if f.w.opCount > 0 {
		f.forwardRemaining()
		f.checkStores()
	}
}

func (f *forwards) forwardRemaining() {
	w := f.w
	for minute := 0; w.result.Finding == nil && (minute < 2 || minute < 15 && f.missing() != ""); minute++ {
		f.tick()
		f.runDispatchers(0)
		time.Sleep(time.Minute)
	}
	if what := f.missing(); what != "" && w.result.Finding == nil {
		w.violation(ruleForwardSkipped, "after 15 ticks, %s", what)
	}
}

func (f *forwards) checkStores() {
	w := f.w
	for _, step := range []func(){w.fsck, w.checkGarbageCollection, w.fsck} {
		if w.result.Finding == nil {
			step()
		}
	}
}
