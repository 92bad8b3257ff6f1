package trigger_test

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/engine/trigger"
	"github.com/spillway-mq/spillway/internal/lib/tasks"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/storetimes"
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
	// takes is the time of a call, budget that of a dispatcher.
	takes, budget time.Duration
	// published gives the stores their times on AWS.
	published bool
}

// rig runs each event in a process of its own, as Lambda may, in simulated time.
type rig struct {
	setup
	*system.System
	t       *testing.T
	ctx     context.Context
	records meta.Store
	objects blob.Store
	// api counts the store calls of System, dispatchers those of all others.
	api, dispatchers *meter.Meter
	all              tasks.Group

	mu sync.Mutex // guards what follows
	seen
	// copies is how often an event arrives. answer is the target's; wrap may replace a dispatcher's store.
	copies int
	answer func(trigger.Batch) trigger.Result
	wrap   func(meta.Store) meta.Store
	sent   int
}

// seen is what a rig has observed.
type seen struct {
	events, awake, running, peak, handled int
	calls                                 []call
	errs                                  []error
	// billed is the time of all dispatchers.
	billed time.Duration
}

type call struct {
	at            time.Time
	size, running int
	waited        time.Duration
}

type paths struct{ blob.Presigner }

func (paths) PresignGet(_ context.Context, key string, _ time.Time) (blob.Request, error) {
	return blob.Request{Method: "GET", URL: "/" + key}, nil
}

func with(t *testing.T, s setup, test func(*rig)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		r := &rig{
			setup: s, t: t, ctx: ctx, records: memmeta.New(nil), objects: memblob.New(nil, time.Now, memblob.Options{}),
			api: meter.New(), dispatchers: meter.New(), copies: 1,
		}
		defer func() {
			cancel()
			r.ok(r.all.Wait(context.Background()))
		}()
		if s.published {
			r.records = storetimes.NewTable(r.records, storetimes.DynamoDB(), 1000, storetimes.NewSource(1, 1))
			r.objects = storetimes.NewBucket(r.objects, storetimes.S3Standard(), storetimes.NewSource(1, 2))
		}
		if s.budget == 0 {
			r.budget = 15 * time.Minute
		}
		r.System, r.trigger.Function = r.process(r.records, r.api, r.wake), "f"
		r.create("dead", topics.Config{}, topics.SubscriptionConfig{})
		r.create("t", s.topic, s.sub)
		r.put("t")
		time.Sleep(5 * sec)
		r.locked(func() { r.seen = seen{} })
		test(r)
	})
}

func (r *rig) process(records meta.Store, m *meter.Meter, wake func(trigger.Event)) *system.System {
	return system.New(system.Deps{
		Meta: m.Meta(records), Blob: m.Blob(r.objects), Presigner: paths{}, PaidRequests: wake != nil,
		Triggers: trigger.Hooks{Wake: wake, Target: func(trigger.Config) (trigger.Target, error) { return r, nil }},
	})
}

// ok takes the results of a call, of which the last is its error.
func (r *rig) ok(results ...any) {
	r.t.Helper()
	if err := results[len(results)-1]; err != nil {
		r.t.Fatal(err)
	}
}

func (r *rig) create(name string, c topics.Config, sub topics.SubscriptionConfig) {
	r.ok(r.Topics.Create(r.ctx, name, c))
	r.ok(r.Topics.CreateSubscription(r.ctx, name, "s", sub, topics.Start{}))
}

func (r *rig) put(topic string) { r.ok(r.Triggers.Put(r.ctx, topic, "s", r.trigger)) }

func (r *rig) locked(f func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	f()
}

func (r *rig) arrive(copies int) { r.locked(func() { r.copies = copies }) }

func (r *rig) answers(f func(trigger.Batch) trigger.Result) { r.locked(func() { r.answer = f }) }

func failing(trigger.Batch) trigger.Result { return trigger.Result{Err: errDown} }

// after lets time pass.
func (r *rig) after(d time.Duration) (s seen) {
	time.Sleep(d)
	synctest.Wait()
	r.locked(func() { s = r.seen })
	return s
}

// travel is how long an event takes.
const travel = 50 * ms

func (r *rig) wake(e trigger.Event) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.events++
	for range r.copies {
		records := r.records
		if r.awake++; r.wrap != nil {
			records = r.wrap(records)
		}
		r.all.Go(func() {
			time.Sleep(travel)
			began := time.Now()
			ctx, cancel := context.WithTimeout(r.ctx, r.budget)
			defer cancel()
			err := r.process(records, r.dispatchers, r.wake).Triggers.Dispatch(ctx, e)
			r.locked(func() {
				if r.awake, r.billed = r.awake-1, r.billed+time.Since(began); err != nil || ctx.Err() != nil {
					r.errs = append(r.errs, err)
				}
			})
		})
	}
}

func (r *rig) Deliver(ctx context.Context, b trigger.Batch) (res trigger.Result) {
	var answer func(trigger.Batch) trigger.Result
	r.locked(func() {
		r.running++
		r.peak, answer = max(r.peak, r.running), r.answer
		r.calls = append(r.calls, call{time.Now(), len(b.Messages), r.running, time.Since(b.Messages[0].Visible.Time())})
	})
	if answer != nil {
		res = answer(b)
	}
	if res.Err == nil {
		select {
		case <-time.After(r.takes):
		case <-ctx.Done():
			res.Err = ctx.Err()
		}
	}
	r.locked(func() {
		if r.running--; res.Err == nil {
			r.handled += len(b.Messages) - len(res.Failed)
		}
	})
	return res
}

func (r *rig) produce(messages ...produce.Message) {
	answer, err := r.Produce.Produce(r.ctx, produce.Request{Topic: "t", Messages: messages})
	for _, run := range answer.Runs {
		err = errors.Join(err, run.Err)
	}
	if err != nil {
		r.t.Error(err)
	}
}

// send produces messages whose bodies count up, with seven keys.
func (r *rig) send(n int) {
	messages := make([]produce.Message, n)
	r.locked(func() {
		for i := range messages {
			messages[i] = produce.Message{Key: []byte{'a' + byte(r.sent%7)}, Body: []byte(strconv.Itoa(r.sent))}
			r.sent++
		}
	})
	r.produce(messages...)
}

func numberOf(m trigger.Message) int {
	n, _ := strconv.Atoi(string(m.Body))
	return n
}

// tick is the leader's scheduled run; it gives the store calls that triggers add to it.
func (r *rig) tick() string {
	r.ok(r.MessageAge.Measure(r.ctx))
	r.ok(r.Delay.PromoteAll(r.ctx))
	return callsOf(r.api, func() { r.ok(r.Triggers.Tick(r.ctx)) })
}

func (r *rig) minutes(n int) {
	for range n {
		r.tick()
		time.Sleep(time.Minute)
	}
}

func callsOf(m *meter.Meter, f func()) string {
	before := m.Snapshot()
	f()
	var out []string
	for _, row := range m.Snapshot().Sub(before).Rows {
		out = append(out, fmt.Sprint(row.Ops, " ", row.Op))
	}
	return strings.Join(out, ", ")
}

func (r *rig) health() trigger.Health {
	t, err := r.Triggers.Get(r.ctx, "t", "s")
	r.ok(err)
	return t.Health
}

func (r *rig) left(topic string) int {
	st, err := r.Consume.Status(r.ctx, topic, "s")
	r.ok(err)
	return int(st.Ready + st.InFlight + st.Delayed)
}

func (r *rig) want(what string, got, want any) {
	r.t.Helper()
	if fmt.Sprint(got) != fmt.Sprint(want) {
		r.t.Errorf("%s: %v, want %v", what, got, want)
	}
}

func between[T int | time.Duration | float64](r *rig, what string, got, lo, hi T) {
	r.t.Helper()
	if r.t.Logf("%s: %v", what, got); got < lo || got > hi {
		r.t.Errorf("%s: %v, want %v to %v", what, got, lo, hi)
	}
}

// asleep holds that after some time so many messages were handled, and nothing is left: no message, dispatcher or mark.
func (r *rig) asleep(after time.Duration, handled int) seen {
	r.t.Helper()
	s := r.after(after)
	r.want("handled, left, awake, errors", []any{s.handled, r.left("t"), s.awake, s.errs}, []any{handled, 0, 0, "[]"})
	m, err := r.Topics.Reload(r.ctx, "t")
	r.ok(err)
	heads, err := r.Topics.Heads(r.ctx, m, m.Segments)
	r.ok(err)
	for _, h := range heads {
		r.want("marks", h.AwakeUntil, map[string]queue.Millis{})
	}
	return s
}
