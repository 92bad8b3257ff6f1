package compact_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/jobs/compact"
	"github.com/spillway-mq/spillway/internal/jobs/scale"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// table is the config of a topic that keeps the newest message of each key.
func table(segments int) topics.Config {
	return topics.Config{MinSegments: segments, Compaction: record.LatestPerKey, TombstoneGrace: 24 * time.Hour}
}

// noteTopic asks for a topic to be compacted by key.
func (r *rig) noteTopic(topic string) {
	r.t.Helper()
	m, err := r.sys.Topics.Reload(r.t.Context(), topic)
	if err != nil {
		r.t.Fatal(err)
	}
	work := &record.Work{Due: queue.MillisOf(r.clock()), Segment: m.Open[0].ID, Topic: m.ID()}
	if _, err := r.meta.Apply(r.t.Context(), meta.Put{Record: work, Version: 1}); err != nil {
		r.t.Fatal(err)
	}
}

// updates writes each of some keys once a round.
func (r *rig) updates(topic string, keys, rounds int) {
	r.t.Helper()
	for round := range rounds {
		var msgs []produce.Message
		for k := range keys {
			msgs = append(msgs, produce.Message{Key: fmt.Appendf(nil, "k%d", k), Body: fmt.Appendf(nil, "%d/%d", k, round)})
		}
		r.send(topic, msgs...)
	}
}

// holds that a table has the keys of updates, with the bodies of their last round, and that its status says so.
func (r *rig) holds(topic string, keys, rounds int) {
	r.t.Helper()
	got, bytes := r.read(topic), uint64(0)
	for id, m := range got {
		bytes += uint64(len(m.body))
		var k, round int
		if _, err := fmt.Sscanf(m.body, "%d/%d", &k, &round); err != nil || m.key != fmt.Sprintf("k%d", k) || round != rounds-1 {
			r.t.Errorf("%s is %+v", id, m)
		}
	}
	if len(got) != keys {
		r.t.Errorf("%d messages, want %d", len(got), keys)
	}
	st, err := r.sys.Topics.Status(r.t.Context(), topic)
	if err != nil || st.Messages != uint64(keys) || st.Bytes > bytes {
		r.t.Errorf("the status has %d messages of %d bytes, not %d of %d: %v", st.Messages, st.Bytes, keys, bytes, err)
	}
}

// TestLatest: of 100 updates of each key the last one is left, in one object a segment, and a subscription that begins at the first
// message gets these and no others.
func TestLatest(t *testing.T) {
	r := newRig(t)
	r.create("table", table(2))
	r.updates("table", 100, 100)
	r.pass(queue.CompactAge + time.Minute)
	r.noteTopic("table")
	r.run()
	r.holds("table", 100, 100)
	r.settle()
	r.audit()
	if n := r.stored(); n != 2 {
		t.Errorf("%d objects and payloads are left", n)
	}
	if _, _, err := r.sys.Topics.CreateSubscription(t.Context(), "table", "late", topics.SubscriptionConfig{}, topics.Start{}); err != nil {
		t.Fatal(err)
	}
	n := 0
	for {
		got, err := r.sys.Consume.Claim(t.Context(), consume.ClaimRequest{Topic: "table", Subscription: "late", MaxMessages: 1000})
		if err != nil {
			t.Fatal(err)
		}
		if len(got.Deliveries) == 0 {
			break
		}
		for _, d := range got.Deliveries {
			n += d.Count
		}
	}
	if n != 100 {
		t.Errorf("%d messages were delivered", n)
	}
}

// TestLatestIsFound: the compactor finds a table by itself, whether a topic was made as one or became one later.
func TestLatestIsFound(t *testing.T) {
	r := newRig(t)
	r.create("table", table(1))
	r.create("later", topics.Config{})
	for _, name := range []string{"table", "later"} {
		r.updates(name, 5, 10)
	}
	r.pass(queue.CompactAge + 2*queue.ClockSlack)
	r.run()
	r.holds("table", 5, 10)
	if n := len(r.read("later")); n != 50 {
		t.Fatalf("%d messages of another topic are left", n)
	}
	latest := record.LatestPerKey
	if _, err := r.sys.Topics.Update(t.Context(), "later", wire.TopicPatch{Compaction: &latest}); err != nil {
		t.Fatal(err)
	}
	r.run()
	r.holds("later", 5, 10)
	r.updates("table", 5, 20)
	r.pass(queue.CompactAge + 2*queue.ClockSlack)
	r.run()
	r.holds("table", 5, 20)
}

// TestLatestUnread: what a subscription has not finished stays, unless the topic says otherwise.
func TestLatestUnread(t *testing.T) {
	r := newRig(t)
	r.create("table", table(1))
	if _, _, err := r.sys.Topics.CreateSubscription(t.Context(), "table", "idle", topics.SubscriptionConfig{}, topics.Start{}); err != nil {
		t.Fatal(err)
	}
	r.updates("table", 5, 10)
	r.pass(queue.CompactAge + 2*queue.ClockSlack)
	r.run()
	if n := len(r.read("table")); n != 50 {
		t.Fatalf("%d messages are left", n)
	}
	unread := true
	if _, err := r.sys.Topics.Update(t.Context(), "table", wire.TopicPatch{CompactUnread: &unread}); err != nil {
		t.Fatal(err)
	}
	r.run()
	r.holds("table", 5, 10)
}

// TestLatestDeadLetters: dead letters keep the bytes that they share with messages that are dropped.
func TestLatestDeadLetters(t *testing.T) {
	r := newRig(t)
	r.create("table", table(1))
	r.create("dead", topics.Config{})
	sub := topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"}
	if _, _, err := r.sys.Topics.CreateSubscription(t.Context(), "table", "sub", sub, topics.Start{}); err != nil {
		t.Fatal(err)
	}
	r.updates("table", 5, 10)
	r.letters(r.sys, "table", 50)
	dead := r.read("dead")
	r.pass(queue.CompactAge + 2*queue.ClockSlack)
	r.run()
	r.holds("table", 5, 10)
	r.settle()
	if len(dead) != 50 {
		t.Errorf("%d dead letters", len(dead))
	}
	r.same("dead", r.read("dead"), dead)
	r.audit()
}

// TestLatestAtOnce lets several compactors work on a table that is written and read.
func TestLatestAtOnce(t *testing.T) {
	r := newRig(t)
	r.target = 2000
	r.create("table", table(2))
	r.updates("table", 50, 40)
	r.pass(queue.CompactAge + 2*queue.ClockSlack)
	var wg sync.WaitGroup
	for range 3 {
		wg.Go(func() {
			s := r.compactor(r.meta, r.blob)
			for range 5 {
				r.noteTopic("table")
				if _, err := s.Run(t.Context()); err != nil {
					t.Error(err)
				}
				r.pass(3 * time.Minute)
			}
		})
	}
	wg.Go(func() { r.updates("table", 50, 20) })
	wg.Go(func() {
		for range 5 {
			keys := make(map[string]bool)
			for _, m := range r.readBy(r.system(r.meta, r.blob, r.clock), "table") {
				keys[m.key] = true
			}
			if len(keys) != 50 {
				t.Errorf("a reader found %d keys", len(keys))
			}
		}
	})
	wg.Wait()
	for range 3 {
		r.pass(24 * time.Hour)
		r.noteTopic("table")
		r.settle()
		r.sweep()
	}
	r.holds("table", 50, 20)
	r.run()
	r.audit()
}

// TestLatestRetention: a table may have a retention, too. Replaced messages do not count as dropped by it, and its objects hold
// messages of a short time, so that they can go.
func TestLatestRetention(t *testing.T) {
	r := newRig(t)
	r.target = 1 << 20
	config := table(1)
	config.Retention.Age = 50 * time.Hour
	m := r.create("table", config)
	for hour := range 30 {
		for range 40 {
			r.send("table", produce.Message{Key: fmt.Appendf(nil, "hour %d", hour), Body: []byte("a body")})
		}
		r.pass(time.Hour)
	}
	r.noteTopic("table")
	r.run()
	if n := len(r.read("table")); n != 30 {
		t.Fatalf("%d messages are left", n)
	}
	r.pass(2 * time.Hour)
	r.run()
	if n := r.stored(); n < 8 || n > 40 {
		t.Errorf("they are in %d objects and payloads", n)
	}
	for range 10 {
		r.pass(10 * time.Hour)
		r.run()
	}
	kept, err := r.sys.Topics.Retained(t.Context(), m)
	if err != nil || kept.Dropped[record.DropAge].Messages != 30 || kept.Dropped[record.DropExpired].Messages != 0 {
		t.Errorf("dropped: %+v, %v", kept, err)
	}
	if n := r.stored(); n != 0 {
		t.Errorf("%d objects and payloads are left", n)
	}
}

// TestLatestCounts: a pass counts bytes before it drops them. If it stops in between they are counted twice, but never more than
// there were.
func TestLatestCounts(t *testing.T) {
	r := newRig(t)
	config := table(1)
	config.Retention.Age = time.Hour
	seg := r.create("table", config).Open[0].ID
	r.updates("table", 3, 2)
	if _, err := r.meta.Apply(t.Context(), record.Truncate{Segment: seg, Dropped: 9}); err != nil {
		t.Fatal(err)
	}
	r.hours(2)
	head, _, err := meta.Fetch[*record.Head](t.Context(), r.meta, record.HeadKey(seg))
	if err != nil || head.Start != 6 || head.Check() != nil {
		t.Errorf("the head is %+v, %v, %v", head, err, head.Check())
	}
}

// TestLatestFiles: the files of a table have its messages, and nothing for those that were dropped among them.
func TestLatestFiles(t *testing.T) {
	r := newRig(t)
	config := table(1)
	config.Files = record.FilesParquet
	m := r.create("table", config)
	r.updates("table", 20, 1)
	for k := range 10 { // every other key
		r.send("table", produce.Message{Key: fmt.Appendf(nil, "k%d", 2*k), Body: []byte("new")})
	}
	r.pass(time.Hour)
	r.run()
	want := r.readable("table")
	if len(want) != 20 {
		t.Fatalf("%d messages are left", len(want))
	}
	r.midnight()
	r.run()
	r.same("files", r.rows(m), want)
}

// TestLatestTombstone: a tombstone stays until a subscription that was made after its grace period began has seen it.
func TestLatestTombstone(t *testing.T) {
	r := newRig(t)
	r.create("table", table(1))
	r.updates("table", 1, 3)
	r.send("table", produce.Message{Key: []byte("k0")})
	left := func(want int) {
		t.Helper()
		r.noteTopic("table")
		r.run()
		if got := r.read("table"); len(got) != want {
			t.Fatalf("%d messages are left, not %d: %+v", len(got), want, got)
		}
	}
	r.pass(time.Hour)
	left(1)
	if _, _, err := r.sys.Topics.CreateSubscription(t.Context(), "table", "late", topics.SubscriptionConfig{}, topics.Start{}); err != nil {
		t.Fatal(err)
	}
	r.pass(30 * time.Hour)
	left(1)
	got, err := r.sys.Consume.Claim(t.Context(), consume.ClaimRequest{Topic: "table", Subscription: "late"})
	if err != nil || len(got.Deliveries) != 1 {
		t.Fatal(got, err)
	}
	d := got.Deliveries[0]
	receipts := []queue.Receipt{{Segment: d.Segment, Claim: d.Claim, Lo: d.Offset, Hi: d.Offset + 1}}
	errs, err := r.sys.Consume.Ack(t.Context(), "table", "late", receipts)
	if err := errors.Join(append(errs, err)...); err != nil {
		t.Fatal(err)
	}
	r.pass(30 * time.Hour)
	left(0)
}

// TestLatestBacklog: the last message of a segment may be replaced by one in its successor; those before it wait all the same.
func TestLatestBacklog(t *testing.T) {
	r := newRig(t)
	m := r.create("table", table(1))
	r.updates("table", 2, 1)
	if _, err := r.sys.Scale.Split(t.Context(), scale.SplitRequest{Topic: "table", Segment: m.Open[0].ID}); err != nil {
		t.Fatal(err)
	}
	last := r.read("table")[queue.MessageID{Segment: m.Open[0].ID, Offset: 1}]
	r.send("table", produce.Message{Key: []byte(last.key), Body: []byte("new")})
	r.pass(time.Hour)
	r.noteTopic("table")
	r.run()
	if n := len(r.read("table")); n != 2 {
		t.Fatalf("%d messages are left", n)
	}
	sub, _, err := r.sys.Topics.CreateSubscription(t.Context(), "table", "late", topics.SubscriptionConfig{}, topics.Start{})
	if err != nil {
		t.Fatal(err)
	}
	if b, err := r.sys.Consume.Backlog(t.Context(), m, sub, m.Segments[0], 0); err != nil || b.Oldest == 0 {
		t.Errorf("nothing waits: %+v, %v", b, err)
	}
}

// oneStep is a context whose time is up once a compactor has put an object, however fast it is.
type oneStep struct {
	context.Context
	use *meter.Meter
}

func (c oneStep) Deadline() (time.Time, bool) {
	if c.use.Snapshot().Ops("put object") > 0 {
		return time.Now().Add(compact.LastStep), true
	}
	return time.Now().Add(time.Hour), true
}

// TestLatestSteps: a compactor whose time is always up after a step gets through all the same.
func TestLatestSteps(t *testing.T) {
	r := newRig(t)
	r.target = 500
	r.create("table", table(3))
	r.updates("table", 40, 60)
	r.pass(queue.CompactAge + time.Minute)
	r.noteTopic("table")
	runs := 0
	for ; len(r.read("table")) > 40; runs++ {
		use := meter.New()
		if _, err := r.compactor(r.meta, use.Blob(r.blob)).Run(oneStep{t.Context(), use}); err != nil {
			t.Fatal(err)
		}
		if runs > 2000 {
			t.Fatal("it does not get through")
		}
		r.pass(3 * time.Minute)
	}
	if runs < 2 {
		t.Errorf("%d runs were enough: the test shows nothing", runs)
	}
	r.holds("table", 40, 60)
	r.settle()
	r.audit()
}

// TestLatestCrash stops a compactor at each of its store calls; another one finishes.
func TestLatestCrash(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		r := newRig(t)
		r.target = 200
		r.create("table", table(2))
		r.updates("table", 10, 20)
		r.pass(queue.CompactAge + time.Minute)
		r.noteTopic("table")
		_, _ = r.compactor(fault.Meta(r.meta, plan), fault.Blob(r.blob, plan)).Run(t.Context())
		plan.Heal()
		newest := 0
		for _, m := range r.read("table") {
			if m.body == m.key[1:]+"/19" {
				newest++
			}
		}
		if newest != 10 {
			t.Fatalf("%d of 10 keys have their newest message", newest)
		}
		r.pass(3 * time.Minute)
		r.settle()
		r.noteTopic("table")
		r.settle()
		r.holds("table", 10, 20)
		r.pass(7 * time.Hour)
		r.sweep()
		r.settle()
		r.audit()
	}, append(fault.DefaultFaults(), fault.Repeat)...)
}

// TestLatestCrashWithoutBytes is TestLatestCrash where what is left stays in its own object, so that nothing refers to the new one.
func TestLatestCrashWithoutBytes(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		r := newRig(t)
		r.create("table", table(1))
		r.send("table", produce.Message{Key: []byte("k"), Body: []byte("old")})
		r.send("table", produce.Message{Key: []byte("k"), Body: make([]byte, 100_000)})
		r.pass(queue.CompactAge + time.Minute)
		r.noteTopic("table")
		_, _ = r.compactor(fault.Meta(r.meta, plan), fault.Blob(r.blob, plan)).Run(t.Context())
		plan.Heal()
		r.pass(3 * time.Minute)
		r.settle()
		r.noteTopic("table")
		r.settle()
		if n := len(r.read("table")); n != 1 {
			t.Errorf("%d messages are left", n)
		}
		r.audit()
	}, fault.DefaultFaults()...)
}

// TestLatestCost: a look at a table where nothing has changed reads its records and leaves a note for a day later. Other topics pay
// nothing.
func TestLatestCost(t *testing.T) {
	r := newRig(t)
	r.create("table", table(1))
	r.updates("table", 10, 40)
	r.pass(time.Hour)
	r.noteTopic("table")
	r.run()
	r.pass(100 * time.Hour)
	r.settle()
	r.pass(25 * time.Hour)
	m := meter.New()
	if _, err := r.compactor(m.Meta(r.meta), m.Blob(r.blob)).Run(t.Context()); err != nil {
		t.Fatal(err)
	}
	if got := m.Snapshot(); got.Total().Calls > 20 || got.Ops("get object") > 0 || got.Ops("put object") > 0 {
		t.Errorf("a look costs\n%s", got)
	} else {
		t.Logf("a look costs\n%s", got)
	}
	r.pass(20 * time.Hour)
	m = meter.New()
	if _, err := r.compactor(m.Meta(r.meta), m.Blob(r.blob)).Run(t.Context()); err != nil {
		t.Fatal(err)
	}
	if got := m.Snapshot(); got.Total().Calls != 1 {
		t.Errorf("a run within a day costs\n%s", got)
	}
}
