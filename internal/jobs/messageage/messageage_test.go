package messageage_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/jobs/messageage"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// fixture is a deployment of two processes: the embedded one serves requests, and leader measures. Meter counts only
// the store calls of leader.
type fixture struct {
	*testsys.System
	leader *testsys.Process
}

func newFixture(t *testing.T) *fixture {
	stores := teststore.New(t, teststore.Options{})
	s := testsys.New(stores, system.Deps{Meta: stores.Records, Blob: stores.Objects, Profile: system.Lambda()})
	return &fixture{System: s, leader: s.NewProcess(testsys.WithMeta(stores.Meta))}
}

func (f *fixture) topic(name string, subscriptions ...string) {
	f.T.Helper()
	f.CreateTopic(name, topics.Config{})
	for _, s := range subscriptions {
		f.Subscribe(name, s, topics.SubscriptionConfig{})
	}
}

func (f *fixture) produce(topic string, ttl time.Duration) {
	f.T.Helper()
	f.Send(topic, produce.Message{Body: []byte("x"), TTL: ttl})
}

// drain claims and acks the messages of a subscription.
func (f *fixture) drain(topic, subscription string) {
	f.T.Helper()
	f.Ack(topic, subscription, testsys.Receipts(f.Claim(topic, subscription, 100))...)
}

// measure advances the clock by a minute and runs the leader.
func (f *fixture) measure() messageage.Report {
	f.T.Helper()
	f.Advance(time.Minute)
	report, err := f.leader.MessageAge.Measure(f.T.Context())
	if err != nil {
		f.T.Fatal(err)
	}
	return report
}

func (f *fixture) wantAge(age time.Duration, waiting int) {
	f.T.Helper()
	if got := f.measure(); got.Oldest != age || got.Waiting != waiting {
		f.T.Errorf("got age %s in %d backlogs, want %s in %d", got.Oldest, got.Waiting, age, waiting)
	}
}

func TestAgeFollowsMessagesUntilAcked(t *testing.T) {
	f := newFixture(t)
	f.wantAge(0, 0)
	f.topic("a", "s", "slow")
	f.wantAge(0, 0)
	f.produce("a", 0)
	f.wantAge(time.Minute, 2)
	f.wantAge(2*time.Minute, 2)
	f.Claim("a", "s", 100) // for 30 seconds
	if got, err := f.leader.MessageAge.Measure(t.Context()); err != nil || got.Waiting != 1 || got.Oldest != 2*time.Minute ||
		got.BySubscription["a/slow"] != got.Oldest || len(got.BySubscription) != 1 {
		t.Errorf("in flight for one, waiting for the other: %+v, %v", got, err)
	}
	f.wantAge(3*time.Minute, 2) // the claim has ended
	f.drain("a", "s")
	f.drain("a", "slow")
	f.wantAge(0, 0)
	f.produce("a", 0)
	f.wantAge(time.Minute, 2)
	f.Must(f.Topics.DeleteSubscription(t.Context(), "a", "slow"))
	f.wantAge(2*time.Minute, 1)
	f.Must(f.Topics.Delete(t.Context(), "a"))
	f.wantAge(0, 0)
}

// An expired message is not waiting, and does not hide the messages behind it.
func TestExpiredMessagesDoNotCount(t *testing.T) {
	f := newFixture(t)
	f.topic("a", "s")
	f.produce("a", 90*time.Second)
	f.wantAge(time.Minute, 1)
	f.wantAge(0, 0)
	f.produce("a", 0)
	f.wantAge(time.Minute, 1)
}

func TestSeekMakesMessagesWaitAgain(t *testing.T) {
	f := newFixture(t)
	f.topic("a", "s")
	f.produce("a", 0)
	f.drain("a", "s")
	for range 5 {
		f.wantAge(0, 0)
	}
	f.produce("a", 0)
	f.drain("a", "s")
	f.Must(f.Topics.Seek(t.Context(), "a", "s", topics.Start{}))
	f.wantAge(6*time.Minute, 1)
}

// runUntilIdle runs until the marker is old and a scan is complete.
func (f *fixture) runUntilIdle() {
	for range 10 {
		f.measure()
	}
}

// An idle system costs one read of the marker and one step of the scan, however many topics it has.
func TestIdleStoreCalls(t *testing.T) {
	f := newFixture(t)
	for i := range 60 {
		f.topic(fmt.Sprintf("t%02d", i), "s")
		f.produce(fmt.Sprintf("t%02d", i), 0)
		f.drain(fmt.Sprintf("t%02d", i), "s")
	}
	f.runUntilIdle()
	before := f.Meter.Snapshot()
	const runs = 100
	for range runs {
		if got := f.measure(); got.Oldest != 0 {
			t.Fatalf("got %+v, want age 0", got)
		}
	}
	used := f.Meter.Snapshot().Sub(before)
	for op, want := range map[string]int64{
		"get progress": runs, "query name": runs, "get name": runs, "query topic": runs, "get cursor": 0,
	} {
		if got := used.Ops(op); got > want {
			t.Errorf("%d of %q in %d runs, want at most %d:\n%s", got, op, runs, want, used)
		}
	}
	if got := used.Total().ReadUnits; got > 5*runs {
		t.Errorf("%d read units in %d runs:\n%s", got, runs, used)
	}
	if got := used.Total().WriteUnits; got != 0 {
		t.Errorf("got %d write units, want 0:\n%s", got, used)
	}
}

// The next run sees a message that is appended after a long idle time, wherever the scan is.
func TestMarkerEndsIdleness(t *testing.T) {
	f := newFixture(t)
	for i := range 60 {
		f.topic(fmt.Sprintf("t%02d", i), "s")
	}
	f.runUntilIdle()
	for range 7 {
		f.measure() // somewhere in the middle
	}
	f.produce("t03", 0)
	for n := time.Duration(1); n <= 3; n++ {
		f.wantAge(n*time.Minute, 1)
	}
}

func TestScanFindsMessagesWithoutMarker(t *testing.T) {
	f := newFixture(t)
	for i := range 10 {
		f.topic(fmt.Sprintf("t%d", i), "s")
	}
	f.runUntilIdle()
	f.Restart(func(d *system.Deps) { d.Profile = system.Profile{} }) // this process writes no marker
	f.produce("t7", 0)
	for n := 1; ; n++ {
		if n > 22 {
			t.Fatal("not found after 22 runs, with two reads per run and ten topics")
		}
		if f.measure().Waiting == 1 {
			return
		}
	}
}

// With more backlogs than one run reads, a waiting message is tracked exactly once it was found.
func TestBacklogStaysTrackedAmongMany(t *testing.T) {
	f := newFixture(t)
	for i := range 300 {
		f.topic(fmt.Sprintf("t%03d", i), "s")
	}
	f.produce("t250", 0)
	var first int
	for n := 1; n <= 10; n++ {
		got := f.measure()
		switch {
		case got.Reads > 400:
			t.Errorf("%d reads in one run, want at most 400", got.Reads)
		case got.Waiting == 1 && first == 0:
			first = n
		case first > 0 && (got.Waiting != 1 || got.Oldest != time.Duration(n)*time.Minute):
			t.Errorf("run %d: %+v", n, got)
		}
	}
	if first == 0 || first > 4 {
		t.Errorf("first found by run %d, want 1 to 4", first)
	}
}

// Each read of a run fails once. The last known state is still reported, and later runs catch up.
func TestFailedReadKeepsLastKnownState(t *testing.T) {
	f := newFixture(t)
	f.topic("a", "s")
	f.topic("b", "s")
	f.produce("b", 0)
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		waiting := messageage.New(messageage.Deps{
			Topics:   topics.New(topics.Deps{Meta: fault.Meta(f.Records, plan), IDs: f.IDs, Clock: f.Now}),
			Backlogs: f.Backlog, Clock: f.Now, Meta: fault.Meta(f.Records, plan),
		})
		got, err := waiting.Measure(t.Context())
		if err == nil && got.Waiting != 1 {
			t.Errorf("got %+v without an error, want 1 waiting backlog", got)
		}
		again, err := waiting.Measure(t.Context())
		if err == nil && again.Waiting != 1 || again.Waiting < got.Waiting {
			t.Errorf("after %+v: %+v, %v", got, again, err)
		}
		again, err = waiting.Measure(t.Context())
		if again.Waiting != 1 {
			t.Errorf("two runs later: %+v, %v", again, err)
		}
	}, fault.FailBefore, fault.Throttle)
}

// A process writes the marker before it appends, at most once a minute, and not for other writes.
func TestMarkerIsWrittenOnceAMinute(t *testing.T) {
	now := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	clock := func() time.Time { return now }
	m := meter.New()
	inner := m.Meta(memmeta.New(t))
	s := meta.Observe(inner, messageage.ActivityListener(inner, seed.IDs(t), clock))
	head := &record.Head{Segment: "0123456789abcdef", Range: queue.Ring()}
	if _, err := s.Apply(t.Context(), meta.Put{Record: head, Version: 1}); err != nil {
		t.Fatal(err)
	}
	if n := m.Snapshot().Ops("put progress"); n != 0 {
		t.Errorf("got %d marker writes for a put, want 0", n)
	}
	for i := range 10 {
		op := record.Append{
			Segment: head.Segment,
			Refs:    []record.Ref{{Kind: record.RefBatch, Object: "batches/x", ID: record.RefID{byte(i + 1)}, Count: 1}}, At: 1,
		}
		var err error
		if i%2 == 0 {
			_, err = s.Apply(t.Context(), op)
		} else {
			_, err = s.Transact(t.Context(), []meta.Op{op})
		}
		if err != nil {
			t.Fatal(err)
		}
		now = now.Add(20 * time.Second)
	}
	if n := m.Snapshot().Ops("put progress"); n != 4 {
		t.Errorf("%d marker writes in 200 seconds, want 4", n)
	}
}
