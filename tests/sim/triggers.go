package sim

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/background/maintenance"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/storetimes"
)

// triggers is the queue workload with a trigger in place of each subscription's consumers. The queue model checks it,
// and treats the messages that a target has handled as acked.
type triggers struct {
	*workload
	specs []*subSpec
	// begun counts the calls of next, the first of which create the triggers. calls holds the target calls in progress.
	begun int
	calls []*targetCall
	// Until slowUntil, target calls are long and dispatchers short-lived, so that handovers happen during calls.
	slowUntil time.Time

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
		if !slices.Contains([]string{"produce", "create-topic", "create-subscription", "split", "merge", "seek", "edit", "change-rate"}, a.name) {
			t.weights[i] = 0
		}
	}
	w.profile.maxOps += len(t.specs) // dispatchers are long-running ops
	w.load = t.workload
	w.triggers = t
	return t
}

// triggerHooks returns the hooks that connect an instance to the triggers workload.
func (w *world) triggerHooks(i *instance) trigger.Hooks {
	return trigger.Hooks{
		MaxHeldBytes: w.maxHeldBytes(),
		Wake: func(e trigger.Event) {
			w.net.mu.Lock()
			dead := i.dead
			w.net.mu.Unlock()
			if t := w.triggers; t != nil && !dead {
				t.mu.Lock()
				defer t.mu.Unlock()
				if !slices.Contains(t.events, e) {
					t.events = append(t.events, e)
				}
			}
		},
		Target: func(c trigger.Config) (trigger.Target, error) {
			if c.Function == dropper {
				return dropTarget{}, nil
			}
			if c.Function == handler {
				return w.activities, nil
			}
			return &target{w.triggers, i, c}, nil
		},
	}
}

func (t *triggers) changed(all []change) { t.w.model.checkChanges(all) }

func (t *triggers) next() {
	n := t.w.rng.IntN(100)
	t.begun++
	switch {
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

// config returns the config of a subscription's trigger.
func (t *triggers) config(s *subSpec) trigger.Config {
	n := hash(fmt.Sprint(t.w.opts.Seed), s.topic.name, s.name)
	c := trigger.Config{
		Function: "f", BatchSize: []int{1, 5, 50}[n%3], Concurrency: []int{1, 2, 3, 8}[n/3%4], Timeout: 10 * time.Second,
		BatchWindow: []time.Duration{0, 0, 0, time.Second}[n/12%4],
	}
	if j := t.w.jobs; j != nil {
		j.makeAsync(&c, n)
	}
	return c
}

// add creates a trigger with its topics and subscription, and resumes the subscription.
func (t *triggers) add(s *subSpec) {
	c := t.config(s)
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
		_, err := s.Maintenance.Run(ctx, maintenance.Options{})
		return err
	}, nil)
}

// dispatch picks a wake-up event and delivers, duplicates or loses it. It returns false if there is no event.
func (t *triggers) dispatch() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.events) == 0 {
		return false
	}
	w := t.w
	slices.SortFunc(t.events, func(a, b trigger.Event) int { return cmp.Compare(fmt.Sprint(a), fmt.Sprint(b)) })
	i, draw := w.rng.IntN(len(t.events)), w.rng.IntN(6)
	e := t.events[i]
	if draw == 0 {
		w.count("doubled events")
	} else {
		t.events = slices.Delete(t.events, i, i+1)
	}
	if draw == 1 && !w.healed.Load() {
		w.count("lost events")
		w.logf("the event for %s/%s is lost", e.Topic, e.Subscription)
		return true
	}
	budget := pick(t.workload, []time.Duration{25 * time.Second, 15 * time.Minute})
	if time.Now().Before(t.slowUntil) {
		budget = 21 * time.Second
	}
	return t.call(fmt.Sprintf("dispatch %s/%s for %s", e.Topic, e.Subscription, budget), func(ctx context.Context, s *system.System) error {
		ctx, cancel := context.WithTimeout(ctx, budget)
		defer cancel()
		return s.Triggers.Dispatch(&tokenContext{ctx, w}, e)
	}, nil)
}

// target is a trigger target that is called over the simulated network, with all its faults.
type target struct {
	*triggers
	inst   *instance
	config trigger.Config
}

// Deliver implements trigger.Target.
func (t *target) Deliver(ctx context.Context, b trigger.Batch) trigger.Result {
	c := &targetCall{first: b.Messages[0]}
	c.ends, _ = ctx.Deadline()
	r := &request{inst: t.inst, name: "call target", key: c.first.ID.String(), kinds: singleKind(storetimes.Put)}
	res, err := send(ctx, t.w.net, r, func(bool) (trigger.Result, error) { return t.handle(c, b), nil })
	t.w.awaitToken()
	if r.stage == served {
		time.Sleep(time.Until(c.ends))
	}
	t.inst.awaitResume()
	t.mu.Lock()
	defer t.mu.Unlock()
	t.calls, res.Err = slices.DeleteFunc(t.calls, func(o *targetCall) bool { return o == c }), cmp.Or(err, res.Err)
	return res
}

// handle processes a call when it arrives. It runs in the scheduler.
func (t *target) handle(c *targetCall, b trigger.Batch) (res trigger.Result) {
	w, m := t.w, t.w.model
	w.count("calls of targets")
	c.ends = time.Now()
	if !w.healed.Load() {
		c.ends = c.ends.Add(pick(t.workload, []time.Duration{0, 30 * time.Millisecond, 500 * time.Millisecond, 6 * time.Second}))
	} else if c.ends.Before(t.slowUntil) {
		c.ends = c.ends.Add(8 * time.Second)
	}
	if w.jobs != nil {
		return w.jobs.accept(b, t.config.Concurrency)
	}
	if n := t.enter(c); n > t.config.Concurrency && (!w.profile.skew || !t.slowUntil.IsZero()) || len(b.Messages) > t.config.BatchSize {
		w.violation(ruleConcurrency, "%s/%s has %d calls in progress, the last with %d messages: %+v",
			b.Topic, b.Subscription, n, len(b.Messages), t.config)
	}
	failed := make(map[string]bool)
	for i, got := range b.Messages {
		if uid, _ := uidOf(got.Body); uid != m.logs[got.ID.Segment].msgs[got.ID.Offset].uid {
			w.violation("delivery", "a target got %q as %s", uid, got.ID)
		}
		m.checkDeliveredRates(claimedMessage{got.Receipt.Claim, got.ID.Offset})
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

// enter registers a call, and returns the number of calls of its subscription whose claims have not expired.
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

// runDispatchers runs the scheduler until all dispatchers have ended. Up to races times, it produces a message just as
// a dispatcher without work is writing its lease or an awake mark.
func (t *triggers) runDispatchers(races int) {
	t.raceDispatchers(races, func() bool { return t.waiting() == "" }, t.produce)
}

// raceDispatchers is runDispatchers for any workload. idle reports whether the dispatchers have no work.
func (t *triggers) raceDispatchers(races int, idle, produce func() bool) {
	w := t.w
	writes := func(r *request) bool { return r.name == "mark awake" || r.name == "put trigger state" }
	for w.quiesce(); w.result.Finding == nil; w.quiesce() {
		w.step++
		switch {
		case w.stalled():
			w.violation("end", "dispatchers do not terminate")
		case t.dispatch():
		case len(w.ops) == 0:
			return
		case races > 0 && slices.ContainsFunc(w.requests(), writes) && idle():
			races--
			t.overtake(produce)
		case !w.serveOne():
			time.Sleep(250 * time.Millisecond)
		}
	}
}

// overtake produces and dispatches the resulting events, while the requests of earlier ops are held back.
func (t *triggers) overtake(produce func() bool) {
	w := t.w
	last := w.ops[len(w.ops)-1].label
	produce()
	for w.quiesce(); w.result.Finding == nil; w.quiesce() {
		if all := w.requests(); len(all) > 0 && all[len(all)-1].label > last {
			w.handle(all[len(all)-1])
		} else if !t.dispatch() {
			return
		}
	}
}

// waiting returns the name of a subscription that has messages left, or "".
func (t *triggers) waiting() string {
	for _, topic := range t.topics {
		for _, sub := range t.subs(topic.name) {
			if t.w.countUnfinished(topic.name, sub) > 0 {
				return topic.name + "/" + sub.Name
			}
		}
	}
	return ""
}

// drain checks that ticks recover from all faults, and that no tick is needed when there are no faults.
func (t *triggers) drain() {
	w := t.w
	for _, s := range t.specs {
		t.add(s)
		w.runUntilIdle()
	}
	w.promoteAll() // dispatchers that wait for delayed messages would take many steps
	t.events, t.slowUntil = nil, time.Now().Add(time.Second)
	for minute := 0; minute == 0 || minute < 15 && t.waiting() != ""; minute++ {
		t.tick()
		t.runDispatchers(0)
		time.Sleep(time.Minute)
	}
	if name := t.waiting(); name != "" {
		w.violation("tick", "messages of %s still wait after 15 ticks", name)
	}
	producers := t.producers
	for round := 0; round < 4 && w.result.Finding == nil; round++ {
		t.producers = []*producer{pick(t.workload, producers)}
		t.produce()
		t.runDispatchers(1 + round%2)
		w.promoteAll()
		if t.waiting() != "" {
			w.violation(ruleAsleep, "no dispatcher runs, but messages of %s are waiting", t.waiting())
		}
	}
	w.checkNoneLost()
	if w.result.Finding == nil {
		w.fsck()
	}
}
