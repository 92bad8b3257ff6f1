package trigger_test

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/lib/tasks"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/storetimes"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

const (
	ms  = time.Millisecond
	sec = time.Second
)

var errDown = errors.New("status 503")

// setup describes a deployment with the topic "t", whose subscription "s" has a trigger, and the topic "dead".
type setup struct {
	topic   topics.Config
	sub     topics.SubscriptionConfig
	trigger trigger.Config
	// callTime is the duration of a call, and timeLimit the time limit of a dispatcher.
	callTime, timeLimit time.Duration
	// awsLatency gives the stores their published latencies on AWS.
	awsLatency bool
	// transactions makes fan-outs append within their transactions, as they do on stores other than DynamoDB.
	transactions bool
	// configure, if set, changes the dependencies of all processes.
	configure testsys.Option
}

// fixture runs each event in a process of its own, as Lambda may, in simulated time.
type fixture struct {
	setup
	*testsys.System
	t   *testing.T
	ctx context.Context
	// records and objects are the stores of new processes, with any latency but without a meter.
	records meta.Store
	objects blob.Store
	// dispatchers counts the store calls of the processes that events start. Meter counts all others.
	dispatchers *meter.Meter
	goroutines  tasks.Group

	mu sync.Mutex // guards the fields below
	observed
	// copies is how many times each event is delivered. handler computes the target's results. wrap, if set, wraps the
	// store of each new dispatcher.
	copies  int
	handler func(trigger.Batch) trigger.Result
	wrap    func(meta.Store) meta.Store
	sent    int
}

// observed is what a fixture has seen so far.
type observed struct {
	events, awake, running, peak, handled int
	calls                                 []call
	errs                                  []error
	// billed is the total running time of all dispatchers.
	billed time.Duration
}

type call struct {
	at            time.Time
	size, running int
	waited        time.Duration
}

// simulate runs test on a new fixture in a synctest bubble.
func simulate(t *testing.T, s setup, test func(*fixture)) {
	t.Helper()
	faketime.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		stores := teststore.New(t, teststore.Options{RealTime: true})
		f := &fixture{setup: s, t: t, ctx: ctx, records: stores.Records, objects: stores.Objects, dispatchers: meter.New(), copies: 1}
		defer func() {
			cancel()
			stores.Must(f.goroutines.Wait(context.Background()))
		}()
		if s.awsLatency {
			f.records = storetimes.NewTable(f.records, storetimes.DynamoDB(), 1000, storetimes.NewSource(seed.Value(t), 1))
			f.objects = storetimes.NewBucket(f.objects, storetimes.S3Standard(), storetimes.NewSource(seed.Value(t), 2))
		}
		if s.timeLimit == 0 {
			f.timeLimit = 15 * time.Minute
		}
		f.trigger.Function = "f"
		deps := system.Deps{
			Meta: stores.Meter.Meta(f.records), Blob: stores.Meter.Blob(f.objects), Profile: system.Lambda(),
			Triggers: trigger.Hooks{Wake: f.wake, Target: func(trigger.Config) (trigger.Target, error) { return f, nil }},
		}
		deps.Profile.TuneForDynamoDB = !s.transactions
		if s.configure != nil {
			s.configure(&deps)
		}
		f.System = testsys.New(stores, deps)
		f.CreateTopic("dead", topics.Config{})
		f.Subscribe("dead", "s", topics.SubscriptionConfig{})
		f.CreateTopic("t", s.topic)
		f.Subscribe("t", "s", s.sub)
		f.putTrigger("t")
		time.Sleep(5 * sec)
		f.locked(func() { f.observed = observed{} })
		test(f)
	})
}

// serve replaces the first process by a long-lived server, which dispatches its own events.
func (f *fixture) serve() (stop func()) {
	f.Restart(func(d *system.Deps) {
		d.Meta = f.Meter.Meta(f.records)
		d.Profile = system.Profile{}
		d.Triggers.Wake = nil
	})
	ctx, cancel := context.WithCancel(f.ctx)
	triggers, done := f.Triggers, make(chan struct{})
	f.goroutines.Go(func() {
		defer close(done)
		triggers.Run(ctx)
	})
	return func() { cancel(); <-done }
}

func (f *fixture) putTrigger(topic string) { f.Must(f.Triggers.Put(f.ctx, topic, "s", f.trigger)) }

func (f *fixture) locked(fn func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	fn()
}

func (f *fixture) setEventCopies(copies int) { f.locked(func() { f.copies = copies }) }

func (f *fixture) setHandler(fn func(trigger.Batch) trigger.Result) {
	f.locked(func() { f.handler = fn })
}

// injectFaults applies a plan to the metadata store of each new dispatcher.
func (f *fixture) injectFaults(plan *fault.Plan) {
	f.locked(func() { f.wrap = func(s meta.Store) meta.Store { return fault.Meta(s, plan) } })
}

func failing(trigger.Batch) trigger.Result { return trigger.Result{Err: errDown} }

// after sleeps for d, waits until all goroutines are blocked, and returns the observations.
func (f *fixture) after(d time.Duration) (s observed) {
	time.Sleep(d)
	synctest.Wait()
	f.locked(func() { s = f.observed })
	return s
}

// eventLatency is how long an event takes to start a dispatcher.
const eventLatency = 50 * ms

// wake starts a process with a dispatcher for each copy of the event.
func (f *fixture) wake(e trigger.Event) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.events++
	for range f.copies {
		records := f.records
		f.awake++
		if f.wrap != nil {
			records = f.wrap(records)
		}
		f.goroutines.Go(func() {
			time.Sleep(eventLatency)
			began := time.Now()
			ctx, cancel := context.WithTimeout(f.ctx, f.timeLimit)
			defer cancel()
			process := f.NewProcess(func(d *system.Deps) { d.Meta, d.Blob = f.dispatchers.Meta(records), f.dispatchers.Blob(f.objects) })
			err := process.Triggers.Dispatch(ctx, e)
			f.locked(func() {
				f.awake, f.billed = f.awake-1, f.billed+time.Since(began)
				if err != nil || ctx.Err() != nil {
					f.errs = append(f.errs, err)
				}
			})
		})
	}
}

// Deliver implements trigger.Target.
func (f *fixture) Deliver(ctx context.Context, b trigger.Batch) (res trigger.Result) {
	var handler func(trigger.Batch) trigger.Result
	f.locked(func() {
		f.running++
		f.peak, handler = max(f.peak, f.running), f.handler
		f.calls = append(f.calls, call{time.Now(), len(b.Messages), f.running, time.Since(b.Messages[0].Visible.Time())})
	})
	if handler != nil {
		res = handler(b)
	}
	if res.Err == nil {
		select {
		case <-time.After(f.callTime):
		case <-ctx.Done():
			res.Err = ctx.Err()
		}
	}
	f.locked(func() {
		f.running--
		if res.Err == nil {
			f.handled += len(b.Messages) - len(res.Failed)
		}
	})
	return res
}

func (f *fixture) produce(messages ...produce.Message) {
	if _, err := f.TrySend(produce.Request{Topic: "t", Messages: messages, Copies: true}); err != nil {
		f.t.Error(err)
	}
}

// send produces messages whose bodies count up, with seven keys.
func (f *fixture) send(n int) {
	messages := make([]produce.Message, n)
	f.locked(func() {
		for i := range messages {
			messages[i] = produce.Message{Key: []byte{'a' + byte(f.sent%7)}, Body: []byte(strconv.Itoa(f.sent))}
			f.sent++
		}
	})
	f.produce(messages...)
}

func numberOf(m trigger.Message) int {
	n, _ := strconv.Atoi(string(m.Body))
	return n
}

// tick does the leader's work on every topic, and returns the store ops that triggers add to it.
func (f *fixture) tick() (ops string) {
	names, _, err := f.Topics.List(f.ctx, "", "", queue.MaxPageSize)
	f.Must(err)
	for _, name := range names {
		m := f.Topic(name.Name)
		_, next, err := f.Delay.Maintain(f.ctx, m)
		f.Must(err)
		ops += opsDuring(f.Meter, func() { f.Must(f.Triggers.WakeWaiting(f.ctx, m, next)) })
	}
	return ops
}

// recoverWith runs wake, whose dispatchers recover from the faults of plan. If they get a fault too, the leader's ticks
// start the next ones.
func (f *fixture) recoverWith(plan *fault.Plan, wake func(), faults ...fault.Fault) {
	f.Must(plan.Recover(func(plan *fault.Plan) error {
		f.injectFaults(plan)
		wake()
		f.locked(func() { f.wrap = nil })
		wake = func() { f.runMinutes(2) }
		return nil
	}, faults...))
}

// runMinutes lets n minutes pass, with a tick at the start of each.
func (f *fixture) runMinutes(n int) {
	for range n {
		f.tick()
		time.Sleep(time.Minute)
	}
}

// opsDuring returns the store ops that m counts while fn runs.
func opsDuring(m *meter.Meter, fn func()) string {
	before := m.Snapshot()
	fn()
	return teststore.Ops(m.Snapshot().Sub(before))
}

func (f *fixture) health() trigger.Health {
	t, err := f.Triggers.Get(f.ctx, "t", "s")
	f.Must(err)
	return t.Health
}

// remaining returns the number of unfinished messages in a topic's subscription "s".
func (f *fixture) remaining(topic string) int {
	st, err := f.Backlog.Status(f.ctx, topic, "s")
	f.Must(err)
	return int(st.Ready + st.InFlight + st.Delayed)
}

// want compares two values by their printed form.
func (f *fixture) want(what string, got, want any) {
	f.t.Helper()
	if fmt.Sprint(got) != fmt.Sprint(want) {
		f.t.Errorf("%s: got %v, want %v", what, got, want)
	}
}

func wantBetween[T int | time.Duration | float64](f *fixture, what string, got, lo, hi T) {
	f.t.Helper()
	f.t.Logf("%s: %v", what, got)
	if got < lo || got > hi {
		f.t.Errorf("%s: got %v, want %v to %v", what, got, lo, hi)
	}
}

// wantIdle waits, and then checks the number of handled messages and that no message, dispatcher or mark is left.
func (f *fixture) wantIdle(after time.Duration, handled int) observed {
	f.t.Helper()
	s := f.after(after)
	f.want("handled, left, awake, errors", []any{s.handled, f.remaining("t"), s.awake, s.errs}, []any{handled, 0, 0, "[]"})
	m, err := f.Catalog.Reload(f.ctx, "t")
	f.Must(err)
	heads, err := f.Catalog.Heads(f.ctx, m, m.Segments)
	f.Must(err)
	for _, h := range heads {
		f.want("marks", h.AwakeUntil, map[string]queue.Millis{})
	}
	return s
}
