package sim

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/storetimes"
)

// triggers is the workload of queues with a trigger in place of each subscription's consumers. The model of queues judges it, with
// what a target has handled as acknowledged.
type triggers struct {
	*workload
	specs []*subSpec
	// begun counts the ops that set it up. calls are under way at the targets.
	begun int
	calls []*targetCall
	// Before slow all calls are long and all dispatchers short-lived, so that they hand over amid calls.
	slow time.Time

	mu     sync.Mutex // guards events
	events []trigger.Event
}

type targetCall struct {
	first trigger.Message
	ends  time.Time
}

func newTriggers(w *world) scenario {
	t := &triggers{workload: newWorkload(w)}
	for _, topic := range t.topics {
		topic.subs = topic.subs[:min(len(topic.subs), 2)]
		t.specs = append(t.specs, topic.subs...)
	}
	for i, a := range t.actions {
		if !slices.Contains([]string{"produce", "create-topic", "create-subscription", "split", "merge", "seek", "edit"}, a.name) {
			t.weights[i] = 0
		}
	}
	w.style.maxOps += len(t.specs) // dispatchers stay
	w.load = t.workload
	return t
}

// triggerHooks connect an instance to the workload.
func (w *world) triggerHooks(i *instance) trigger.Hooks {
	return trigger.Hooks{
		Wake: func(e trigger.Event) {
			w.net.mu.Lock()
			dead := i.dead
			w.net.mu.Unlock()
			if t, ok := w.scenario.(*triggers); ok && !dead {
				t.mu.Lock()
				defer t.mu.Unlock()
				if !slices.Contains(t.events, e) {
					t.events = append(t.events, e)
				}
			}
		},
		Target: func(c trigger.Config) (trigger.Target, error) {
			t, _ := w.scenario.(*triggers)
			return &target{t, i, c}, nil
		},
	}
}

func (t *triggers) changed(all []change) { t.w.model.judge(all) }

func (t *triggers) next() {
	n := t.w.rng.IntN(100)
	switch t.begun++; {
	case t.begun <= len(t.specs):
		t.add(t.specs[t.begun-1])
	case n < 50 && t.dispatch():
	case n < 3:
		t.add(pick(t.workload, t.specs))
	case n >= 98:
		s, paused := pick(t.workload, t.specs), t.w.rng.IntN(3) == 0
		t.call(fmt.Sprintf("pause %s/%s: %v", s.topic.name, s.name, paused), func(ctx context.Context, sys *system.System) error {
			_, err := sys.Topics.PauseSubscription(ctx, s.topic.name, s.name, paused)
			return err
		}, nil)
	case n >= 92:
		t.tick()
	default:
		t.draw()
	}
}

// add makes a trigger and what it needs, and resumes it.
func (t *triggers) add(s *subSpec) {
	n := hash(fmt.Sprint(t.w.opts.Seed), s.topic.name, s.name)
	c := trigger.Config{
		Function: "f", BatchSize: []int{1, 5, 50}[n%3], Concurrency: []int{1, 2, 3, 8}[n/3%4], Timeout: 10 * time.Second,
		BatchWindow: []time.Duration{0, 0, 0, time.Second}[n/12%4],
	}
	t.call("add-trigger "+s.topic.name+"/"+s.name, func(ctx context.Context, sys *system.System) error {
		for _, topic := range []*topicSpec{t.topics[len(t.topics)-1], s.topic} {
			if _, _, err := sys.Topics.Create(ctx, topic.name, topic.config); err != nil {
				return err
			}
		}
		_, _, made := sys.Topics.CreateSubscription(ctx, s.topic.name, s.name, s.config, s.start)
		_, _, put := sys.Triggers.Put(ctx, s.topic.name, s.name, c)
		_, err := sys.Topics.PauseSubscription(ctx, s.topic.name, s.name, false)
		return cmp.Or(made, put, err)
	}, nil)
}

func (t *triggers) tick() {
	t.call("tick", func(ctx context.Context, s *system.System) error {
		_, _, err := s.Delay.PromoteAll(ctx)
		return errors.Join(err, s.Triggers.Tick(ctx))
	}, nil)
}

// dispatch lets an event arrive, twice or never; false if there is none.
func (t *triggers) dispatch() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.events) == 0 {
		return false
	}
	w := t.w
	slices.SortFunc(t.events, func(a, b trigger.Event) int { return cmp.Compare(fmt.Sprint(a), fmt.Sprint(b)) })
	i, fate := w.rng.IntN(len(t.events)), w.rng.IntN(6)
	e := t.events[i]
	if fate == 0 {
		w.count("doubled events")
	} else {
		t.events = slices.Delete(t.events, i, i+1)
	}
	if fate == 1 && !w.healed.Load() {
		w.count("lost events")
		w.say("the event for %s/%s is lost", e.Topic, e.Subscription)
		return true
	}
	budget := pick(t.workload, []time.Duration{25 * time.Second, 15 * time.Minute})
	if time.Now().Before(t.slow) {
		budget = 21 * time.Second
	}
	return t.call(fmt.Sprintf("dispatch %s/%s for %s", e.Topic, e.Subscription, budget), func(ctx context.Context, s *system.System) error {
		ctx, cancel := context.WithTimeout(ctx, budget)
		defer cancel()
		return s.Triggers.Dispatch(&tokenContext{ctx, w}, e)
	}, nil)
}

// target is reached over the network, with all its faults.
type target struct {
	*triggers
	inst   *instance
	config trigger.Config
}

// Deliver implements trigger.Target.
func (t *target) Deliver(ctx context.Context, b trigger.Batch) trigger.Result {
	c := &targetCall{first: b.Messages[0]}
	c.ends, _ = ctx.Deadline()
	r := &request{inst: t.inst, name: "call target", key: c.first.ID.String(), kinds: one(storetimes.Put)}
	res, err := send(ctx, t.w.net, r, func(bool) (trigger.Result, error) { return t.handle(c, b), nil })
	if t.w.awaitToken(); r.stage == served {
		time.Sleep(time.Until(c.ends))
	}
	t.inst.awaitResume()
	t.mu.Lock()
	defer t.mu.Unlock()
	t.calls, res.Err = slices.DeleteFunc(t.calls, func(o *targetCall) bool { return o == c }), err
	return res
}

// handle is the arrival of a call, in the scheduler.
func (t *target) handle(c *targetCall, b trigger.Batch) (res trigger.Result) {
	w, m := t.w, t.w.model
	w.count("calls of targets")
	if c.ends = time.Now(); !w.healed.Load() {
		c.ends = c.ends.Add(pick(t.workload, []time.Duration{0, 30 * time.Millisecond, 500 * time.Millisecond, 6 * time.Second}))
	} else if c.ends.Before(t.slow) {
		c.ends = c.ends.Add(8 * time.Second)
	}
	if n := t.enter(c); n > t.config.Concurrency && (!w.style.skew || !t.slow.IsZero()) || len(b.Messages) > t.config.BatchSize {
		w.find("concurrency", "%s/%s has %d calls under way, the last of %d messages: %+v", b.Topic, b.Subscription, n, len(b.Messages), t.config)
	}
	failed := make(map[string]bool)
	for i, got := range b.Messages {
		if uid, _ := uidOf(got.Body); uid != m.logs[got.ID.Segment].msgs[got.ID.Offset].uid {
			w.find("delivery", "a target got %q as %s", uid, got.ID)
		}
		switch claim := got.Receipt.Claim; {
		case failed[string(got.Key)]:
		case !w.healed.Load() && w.rng.IntN(10) == 0:
			res.Failed, failed[string(got.Key)] = append(res.Failed, i), b.Ordered && len(got.Key) > 0
		case m.acked[claim] == nil:
			m.acked[claim] = map[queue.Offset]bool{got.ID.Offset: true}
		default:
			m.acked[claim][got.ID.Offset] = true
		}
	}
	return res
}

// enter counts the calls of c's subscription whose claims are live.
func (t *triggers) enter(c *targetCall) (n int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	sub := func(c *targetCall) queue.SubscriptionID { return subOf(t.w.model.claims[c.first.Receipt.Claim].cursor) }
	t.calls = append(t.calls, c)
	for _, o := range t.calls {
		if sub(o) == sub(c) && o.first.ClaimExpires > t.w.clients.now() {
			n++
		}
	}
	return n
}

// sleep carries on until all dispatchers have ended. So many times it produces just as one that has nothing left
// writes its lease or a mark.
func (t *triggers) sleep(races int) {
	w := t.w
	writes := func(r *request) bool { return r.name == "mark awake" || r.name == "put trigger state" }
	for w.settle(); w.result.Finding == nil; w.settle() {
		switch w.step++; {
		case w.step > w.opts.Steps+200_000:
			w.find("end", "dispatchers do not end")
		case t.dispatch():
		case len(w.ops) == 0:
			return
		case races > 0 && slices.ContainsFunc(w.requests(), writes) && t.waiting() == "":
			races--
			t.overtake()
		case !w.serveOne():
			time.Sleep(250 * time.Millisecond)
		}
	}
}

// overtake produces, and dispatches the events, while the requests of earlier ops wait.
func (t *triggers) overtake() {
	w := t.w
	last := w.ops[len(w.ops)-1].label
	t.produce()
	for w.settle(); w.result.Finding == nil; w.settle() {
		if all := w.requests(); len(all) > 0 && all[len(all)-1].label > last {
			w.handle(all[len(all)-1])
		} else if !t.dispatch() {
			return
		}
	}
}

// waiting names a subscription that has messages left; "" if none has.
func (t *triggers) waiting() string {
	for _, topic := range t.topics {
		for _, sub := range t.subs(topic.name) {
			if t.w.left(topic.name, sub) > 0 {
				return topic.name + "/" + sub.Name
			}
		}
	}
	return ""
}

// drain holds that ticks make up for all faults, and that without faults no tick is needed.
func (t *triggers) drain() {
	w := t.w
	for _, s := range t.specs {
		t.add(s)
		w.idle()
	}
	w.promoteAll() // dispatchers that stay for them take many steps
	t.events, t.slow = nil, time.Now().Add(time.Second)
	for minute := 0; minute == 0 || minute < 15 && t.waiting() != ""; minute++ {
		t.tick()
		t.sleep(0)
		time.Sleep(time.Minute)
	}
	if name := t.waiting(); name != "" {
		w.find("tick", "messages of %s still wait after 15 ticks", name)
	}
	producers := t.producers
	for round := 0; round < 4 && w.result.Finding == nil; round++ {
		t.producers = []*producer{pick(t.workload, producers)}
		t.produce()
		t.sleep(1 + round%2)
		if w.promoteAll(); t.waiting() != "" {
			w.find("asleep", "no dispatcher runs, and messages of %s wait", t.waiting())
		}
	}
	if w.account(); w.result.Finding == nil {
		w.fsck()
	}
}

func triggerMutations() []Mutation {
	all := []Mutation{
		each("a dispatcher sleeps and leaves its mark", func(op record.MarkAwake, _ *rand.Rand) meta.Op {
			if op.Until == 0 {
				return nil
			}
			return op
		}),
		{Name: "a dispatcher sleeps without a last look", Records: func(s meta.Store, _ *rand.Rand) meta.Store {
			return &blind{Store: s, seen: make(map[string][]meta.Item)}
		}},
		{Name: "a dispatcher overlooks the calls of others", Records: func(s meta.Store, _ *rand.Rand) meta.Store { return noCursors{s} }},
	}
	for i := range all {
		all[i].Workload = "triggers"
	}
	return all
}

// blind answers the first read of heads after a trigger's lease was given up as it did the one before.
type blind struct {
	meta.Store
	seen     map[string][]meta.Item
	released bool
}

// Apply implements meta.Store.
func (b *blind) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	put, _ := op.(meta.Put)
	if state, ok := put.Record.(*record.TriggerState); ok {
		b.released = state.Owner == 0
	}
	return b.Store.Apply(ctx, op)
}

// GetAll implements meta.Store.
func (b *blind) GetAll(ctx context.Context, keys []meta.Key) (_ []meta.Item, err error) {
	id := fmt.Sprint(keys)
	if !b.released || b.seen[id] == nil || keys[0].SK != record.HeadKey("").SK {
		b.seen[id], err = b.Store.GetAll(ctx, keys)
	}
	b.released = false
	return b.seen[id], err
}

// noCursors finds none where several are read at once, as by a dispatcher that counts claims.
type noCursors struct{ meta.Store }

// GetAll implements meta.Store.
func (n noCursors) GetAll(ctx context.Context, keys []meta.Key) ([]meta.Item, error) {
	if _, ok := record.CursorAt(keys[0]); ok {
		return make([]meta.Item, len(keys)), nil
	}
	return n.Store.GetAll(ctx, keys)
}
