package trigger_test

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// hostProcess runs hosted dispatchers, whose store calls f.dispatchers counts. Events start no dispatchers any more.
type hostProcess struct {
	*trigger.TestHost
	f       *fixture
	running atomic.Int64
	due     atomic.Int64
}

func (f *fixture) newHostProcess(deadline queue.Millis, canShare bool) *hostProcess {
	f.setEventCopies(0)
	process := f.NewProcess(func(d *system.Deps) {
		d.Meta = f.dispatchers.Meta(f.records)
		d.Triggers.MaxHeldBytes = 1 << 20
		d.Triggers.Wake = func(trigger.Event) { f.t.Error("a hosted dispatcher has sent an event") }
	})
	return &hostProcess{TestHost: trigger.NewTestHost(f.ctx, process.Triggers, f.Topic("t"), deadline, canShare), f: f}
}

func (h *hostProcess) start(subscription string) {
	h.running.Add(1)
	h.f.goroutines.Go(func() {
		due, err := h.Run(h.f.ctx, subscription)
		if err != nil && h.f.ctx.Err() == nil {
			h.f.t.Error(err)
		}
		h.due.Store(int64(due))
		h.running.Add(-1)
	})
}

// startNew creates n subscriptions with the fixture's trigger, and starts their dispatchers at different times.
func (h *hostProcess) startNew(n int) {
	for i := range n {
		h.f.Subscribe("t", fmt.Sprint("s", i), byKey)
		h.f.Must(h.f.Triggers.Put(h.f.ctx, "t", fmt.Sprint("s", i), h.f.trigger))
	}
	for i := range n {
		h.start(fmt.Sprint("s", i))
		h.f.after(ms)
	}
}

// sendSteadily sends ten messages a second until the dispatchers have returned or limit has passed, and returns how long
// that took.
func (h *hostProcess) sendSteadily(limit time.Duration) time.Duration {
	began := time.Now()
	for h.f.after(100 * ms); h.running.Load() > 0 && time.Since(began) < limit; h.f.after(100 * ms) {
		h.f.send(1)
		h.f.Must(h.Poll(h.f.ctx))
	}
	return time.Since(began)
}

// opsMatching returns the entries of a result of opsDuring that begin with a prefix.
func opsMatching(ops, prefix string) []string {
	return slices.DeleteFunc(strings.Split(ops, ", "), func(op string) bool { return !strings.HasPrefix(op, prefix) })
}

func TestHostedDispatchersShareTheirReads(t *testing.T) {
	for _, n := range []int{1, 20} {
		simulate(t, setup{}, func(f *fixture) {
			h := f.newHostProcess(0, false)
			ops := opsDuring(f.dispatchers, func() {
				h.startNew(n)
				f.after(100 * ms)
				f.want("store calls while waiting", opsDuring(f.dispatchers, func() { f.after(800 * ms) }), "get all head 1")
				f.send(1)
				f.Must(h.Poll(f.ctx))
				f.want("handled at once after the host's poll", f.after(ms).handled, n)
				heads, err := f.Catalog.Heads(f.ctx, f.Topic("t"), f.Topic("t").Open)
				f.Must(err)
				f.want("marks", len(heads[0].AwakeUntil), 0)
				f.Must(f.Scale.Split(f.ctx, scale.SplitRequest{Topic: "t", Segment: f.Topic("t").Open[0].ID, Into: 2}))
				f.send(7)
				f.Must(h.Poll(f.ctx))
				f.want("handled, running", []any{f.after(5 * sec).handled, h.running.Load()}, []any{8 * n, 0})
			})
			f.want("notes of the drained segment", opsMatching(ops, "put subscription"), fmt.Sprintf("[put subscription %d]", n))
			f.want("loads: at the start, for the split and on schedule", opsMatching(ops, "query topic"), "[query topic 3]")
		})
	}
}

func TestHostedDispatcherHandsBackUnderSteadyTraffic(t *testing.T) {
	const never = 10 * sec
	filtered := func(trigger.Batch) trigger.Result { return trigger.Result{NoneDelivered: true} }
	for name, c := range map[string]struct {
		handler     func(trigger.Batch) trigger.Result
		cannotShare bool
		backlog     int
		window      time.Duration
		after       time.Duration
	}{
		"filtered":     {handler: filtered, after: 2 * sec},
		"batch window": {handler: filtered, window: time.Minute, after: 2 * sec},
		"backlog":      {handler: filtered, backlog: 950, after: 4 * sec},
		"cannot share": {handler: filtered, cannotShare: true, after: never},
		"delivered":    {after: never},
		"failing":      {handler: failing, after: never},
		"waiting retry": {after: 6 * sec, handler: func(b trigger.Batch) trigger.Result {
			if m := b.Messages[0]; numberOf(m) == 0 && m.Attempt == 1 {
				return trigger.Result{Failed: []int{0}, RetryAfter: 5500 * ms}
			}
			return filtered(b)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, setup{callTime: 130 * ms, trigger: trigger.Config{BatchSize: 30, Concurrency: 1, BatchWindow: c.window}}, func(f *fixture) {
				h := f.newHostProcess(0, !c.cannotShare)
				f.setHandler(c.handler)
				f.send(1 + c.backlog)
				h.start("s")
				wantBetween(f, "running time", h.sendSteadily(never), c.after, c.after+sec)
				if c.after != never {
					st, err := f.Backlog.Status(f.ctx, "t", "s")
					f.Must(err)
					f.want("in flight, delayed, due", []any{st.InFlight, st.Delayed, h.due.Load()}, []int{0, 0, 0})
					f.want("handled or ready", f.after(0).handled+int(st.Ready), f.sent)
				}
			})
		})
	}
}

func TestHostedForwardHandsBackUnderSteadyTraffic(t *testing.T) {
	simulateForward(t, setup{}, topics.Config{}, func(f *fixture) {
		h := f.newHostProcess(0, true)
		h.start("s")
		wantBetween(f, "running time", h.sendSteadily(10*sec), 2*sec, 3*sec)
		f.Must(h.Run(f.ctx, "s"))
		f.wantForwarded(f.sent)
	})
}

func TestHostedDispatchersShareTheMemoryLimit(t *testing.T) {
	simulate(t, setup{}, func(f *fixture) {
		h := f.newHostProcess(0, false)
		h.startNew(4)
		f.produce(slices.Repeat([]produce.Message{{Body: make([]byte, 100<<10)}}, 6)...)
		s := f.after(5 * sec)
		f.want("handled, calls", []int{s.handled, len(s.calls)}, []int{24, 12}) // a quarter of the limit holds two messages
	})
}

func TestHostedDispatcherLeavesTheHandoverToItsHost(t *testing.T) {
	simulate(t, setup{}, func(f *fixture) {
		deadline := queue.MillisOf(time.Now().Add(41 * sec))
		h := f.newHostProcess(deadline, false)
		h.start("s")
		wantBetween(f, "running time", h.sendSteadily(time.Minute), 6*sec, 7*sec)
		f.want("due", queue.Millis(h.due.Load()), deadline)
		due, err := h.Run(f.ctx, "s")
		f.want("result of a late start", []any{due, err}, []any{deadline, nil})
		_, err = f.newHostProcess(deadline, false).Run(f.ctx, "s")
		f.want("error in a host that never had enough time", queue.KindOf(err), queue.KindInvalid)
	})
}

func TestDispatcherOfTheOnlyProcessReadsTheTopicOnlyAfterAChange(t *testing.T) {
	simulate(t, setup{}, func(f *fixture) {
		f.Restart(func(d *system.Deps) { d.Profile, d.OnlyProcess = system.Embedded(), true })
		f.setEventCopies(0)
		h := &hostProcess{TestHost: trigger.NewTestHost(f.ctx, f.Triggers, f.Topic("t"), 0, false), f: f}
		h.start("s")
		f.want("loads", opsMatching(opsDuring(f.Meter, func() { h.sendSteadily(5 * sec) }), "query topic"), "[]")
		handled := f.after(0).handled
		f.Must(f.Triggers.Delete(f.ctx, "t", "s"))
		f.send(1)
		f.want("handled, running", []any{f.after(sec).handled, h.running.Load()}, []any{handled, 0})
	})
}
