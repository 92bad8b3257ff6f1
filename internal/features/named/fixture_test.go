package named_test

import (
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/named"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/delaytest"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

const (
	topic = "mail"
	name  = "reminder-17"
	day   = 24 * time.Hour
)

// fixture is a system with one topic and subscription, in a synctest bubble.
type fixture struct {
	*testsys.System
	t *testing.T
}

func withWindow(window time.Duration) topics.Config {
	return topics.Config{Delays: record.DelaysAllowed, MaxDelay: queue.MaxMaxDelay, DedupWindow: window}
}

func run(t *testing.T, cfg topics.Config, test func(*fixture)) {
	t.Helper()
	runOn(t, testsys.Profile(t), cfg, test)
}

func runOn(t *testing.T, profile system.Profile, cfg topics.Config, test func(*fixture)) {
	t.Helper()
	testsys.Simulate(t, system.Deps{Profile: profile}, func(s *testsys.System) {
		f := &fixture{s, s.T.(*testing.T)}
		f.CreateTopic(topic, cfg)
		f.Subscribe(topic, "worker", topics.SubscriptionConfig{})
		test(f)
	})
}

func job(body string, delay time.Duration) produce.Message {
	return produce.Message{Body: []byte(body), Delay: delay, HasDelay: true, DedupID: name}
}

func (f *fixture) send(m produce.Message) produce.Run {
	f.t.Helper()
	return f.Send(topic, m).Runs[0]
}

func (f *fixture) replace(m produce.Message, wantReplaced bool) named.Result {
	f.t.Helper()
	result, err := f.Named.Replace(f.t.Context(), topic, m, "")
	if err != nil || result.Replaced != wantReplaced || result.Duplicate {
		f.t.Fatalf("Replace: %+v, %v; want replaced=%v", result, err, wantReplaced)
	}
	return result
}

func (f *fixture) cancel() error { return f.Named.Cancel(f.t.Context(), topic, name, nil, "") }

func (f *fixture) wantWaiting(body string) {
	f.t.Helper()
	if msg, err := f.Named.Get(f.t.Context(), topic, name, nil, nil); err != nil || string(msg.Body) != body || msg.DedupID != name {
		f.t.Fatalf("Get: %.40q named %q, %v; want %.40q", msg.Body, msg.DedupID, err, body)
	}
}

// wantCode checks that both Get and Cancel fail with code.
func (f *fixture) wantCode(code queue.Code) {
	f.t.Helper()
	_, getErr := f.Named.Get(f.t.Context(), topic, name, nil, nil)
	for _, err := range []error{getErr, f.cancel()} {
		if err == nil || queue.CodeOf(err) != code {
			f.t.Fatalf("got %v, want %s", err, code)
		}
	}
}

// wait lets time pass, and removes the records that expire.
func (f *fixture) wait(d time.Duration) {
	f.Advance(d)
	f.Records.Sweep(f.Millis())
}

// wantDelivered waits until every message is due, and checks the bodies that the topic then has, in any order.
func (f *fixture) wantDelivered(want ...string) {
	f.t.Helper()
	f.wait(queue.MaxMaxDelay + day)
	f.Must(delaytest.PromoteAll(f.t.Context(), f.Delay))
	var got []string
	for claimed := f.Claim(topic, "worker", 100); len(claimed.Deliveries) > 0; claimed = f.Claim(topic, "worker", 100) {
		for _, d := range claimed.Deliveries {
			r, err := batch.Open(d.Data)
			f.Must(err)
			f.Must(r.Seek(int(d.First), d.Count))
			for rec := (batch.Record{}); r.Next(&rec); {
				got = append(got, string(rec.Body))
			}
		}
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		f.t.Errorf("delivered %.40q, want %.40q", got, want)
	}
}

// collect lets the compactor delete all garbage, and checks that nothing else is left.
func (f *fixture) collect() {
	f.t.Helper()
	for range 3 {
		f.wait(queue.GracePeriod + time.Hour)
		f.Must(f.Compact.CollectAll(f.t.Context()))
	}
	f.Audit()
}

func (f *fixture) count(kind meta.Kind) (n int) {
	for _, item := range f.Records.All() {
		if item.Record.Kind() == kind {
			n++
		}
	}
	return n
}

func withClock(clock queue.Clock) testsys.Option { return func(d *system.Deps) { d.Clock = clock } }
