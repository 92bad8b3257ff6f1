package maintenance_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/maintenance"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/activity"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// fixture is a system in a synctest bubble. Its first process writes, and loses every wake-up event.
type fixture struct {
	*testsys.System
	t       *testing.T
	ctx     context.Context
	leader  *testsys.Process
	options maintenance.Options

	mu sync.Mutex // guards woken
	// woken has the topics whose triggers the leader has woken.
	woken map[string]bool
}

// simulate runs a test on a store whose leader has run once.
func simulate(t *testing.T, test func(f *fixture), options ...testsys.Option) {
	t.Helper()
	deps := system.Deps{Profile: system.Lambda(), Triggers: trigger.Hooks{Wake: func(trigger.Event) {}}}
	for _, option := range options {
		option(&deps)
	}
	testsys.Simulate(t, deps, func(s *testsys.System) {
		f := &fixture{System: s, t: s.T.(*testing.T), ctx: s.T.Context(), woken: make(map[string]bool)}
		f.newLeader()
		f.tick()
		test(f)
	})
}

// simulateOlderData is simulate with processes that do not maintain the index, unless they are started with withIndex.
func simulateOlderData(t *testing.T, test func(f *fixture)) {
	t.Helper()
	simulate(t, test, func(d *system.Deps) { d.Profile.ActivityIndex = false })
}

func withIndex(d *system.Deps) { d.Profile.ActivityIndex = true }

func (f *fixture) newLeader(options ...testsys.Option) {
	f.leader = f.NewProcess(append(options, func(d *system.Deps) {
		d.Triggers.Wake = func(e trigger.Event) {
			f.mu.Lock()
			defer f.mu.Unlock()
			f.woken[e.Topic] = true
		}
	})...)
}

// tryTick runs the leader at the next full minute.
func (f *fixture) tryTick() (maintenance.Report, error) {
	f.Advance(time.Until(time.Now().Truncate(time.Minute).Add(time.Minute)))
	return f.leader.Maintenance.Run(f.ctx, f.options)
}

func (f *fixture) tick() maintenance.Report {
	f.t.Helper()
	report, err := f.tryTick()
	f.Must(err)
	return report
}

func (f *fixture) ticks(n int) {
	f.t.Helper()
	for range n {
		f.tick()
	}
}

// ticksUntil returns the number of ticks after which done holds.
func (f *fixture) ticksUntil(limit int, done func() bool) (n int) {
	f.t.Helper()
	for ; !done(); n++ {
		if n == limit {
			f.t.Fatalf("not done after %d ticks", n)
		}
		f.tick()
	}
	return n
}

// create makes topics that allow delays, with the subscription s.
func (f *fixture) create(names ...string) {
	f.t.Helper()
	for _, name := range names {
		f.CreateTopic(name, topics.Config{Delays: record.DelaysAllowed, MaxDelay: 48 * time.Hour})
		f.Subscribe(name, "s", topics.SubscriptionConfig{})
	}
}

func (f *fixture) addTrigger(topic string) {
	f.t.Helper()
	f.Must(f.Triggers.Put(f.ctx, topic, "s", trigger.Config{Function: "handler"}))
}

func numbered(n int) []string {
	names := make([]string, n)
	for i := range names {
		names[i] = fmt.Sprintf("q%06d", i)
	}
	return names
}

func (f *fixture) sendIn(topic string, delay time.Duration) {
	f.t.Helper()
	f.Send(topic, produce.Message{DeliverAt: f.Millis().Add(delay)})
}

func (f *fixture) drain(topic string) {
	f.t.Helper()
	f.Ack(topic, "s", testsys.Receipts(f.Claim(topic, "s", 100))...)
}

func (f *fixture) index() activity.Snapshot {
	f.t.Helper()
	index, err := f.NewProcess(withIndex).Activity.Read(f.ctx)
	f.Must(err)
	return index
}

func (f *fixture) clearIndex() {
	f.t.Helper()
	for subject := range f.index() {
		f.Must(f.Records.Apply(f.ctx, meta.Delete{Key: record.ActivityKey(subject), Kind: meta.KindActivity}))
	}
}

// slowStore delays each query.
type slowStore struct {
	meta.Store
	latency time.Duration
}

func (s slowStore) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	time.Sleep(s.latency)
	return s.Store.Query(ctx, q)
}

func wantEqual[T comparable](t *testing.T, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s: got %+v, want %+v", what, got, want)
	}
}
