package compact_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/delay"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// createFullTopic creates a topic with every kind of record: pages and tails; bytes that are inline or not, and shared
// by segments and by dead letters; delayed entries, some edited and some cancelled; uploads; cursors of live, moved and
// deleted subscriptions; an idempotent producer and an idempotency key. deadLetters is the name of its dead-letter
// topic.
func (f *fixture) createFullTopic(name, deadLetters string) {
	f.T.Helper()
	f.CreateTopic(deadLetters, topics.Config{})
	f.CreateTopic(name, topics.Config{MinSegments: 2, MaxDelay: 100 * time.Hour})
	sub := topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: deadLetters}
	for _, s := range []string{"sub", "sought", "gone", "stays"} {
		cfg := sub
		if s != "sub" {
			cfg = topics.SubscriptionConfig{}
		}
		f.Subscribe(name, s, cfg)
	}
	f.Send(name, large(4)...)
	f.fill(name, 6, 0)
	f.rollAll(name)
	f.fill(name, 3, 7)
	f.deadLetter(f.Process, name, 4)
	for _, s := range []string{"sought", "gone", "stays"} {
		f.Must(f.Consume.Claim(f.T.Context(), consume.ClaimRequest{Topic: name, Subscription: s, MaxMessages: 100}))
	}
	f.Must(f.Topics.Seek(f.T.Context(), name, "sought", topics.Start{}))
	f.Must(f.Topics.DeleteSubscription(f.T.Context(), name, "gone"))
	upload := f.upload(name, "payload")
	f.Must(f.submit(name, upload, upload))
	for i, g := range []produce.Idempotency{{ProducerID: "p", Sequence: 1}, {IdempotencyKey: "k"}} {
		_, err := f.Produce.Produce(f.T.Context(), produce.Request{Topic: name, Messages: sized(2, 50+i), Idempotency: g})
		f.Must(err)
	}
	delayed := 50 * time.Hour
	f.Must(f.Topics.Update(f.T.Context(), name, wire.TopicPatch{DefaultDelay: new(delayed.Seconds())}))
	f.Advance(5 * time.Second)
	f.Send(name, large(3)...)
	f.Send(name, sized(6, 50)...)
	listed, _, err := f.Delay.List(f.T.Context(), name, delay.ListOptions{Limit: 4})
	f.Must(err)
	wait, body := 60*time.Hour, []byte("other")
	f.Must(f.Delay.Cancel(f.T.Context(), name, listed[0].ID, ""))
	for i, e := range []delay.Edit{{Delay: &wait}, {Body: &body}} {
		f.Must(f.Delay.Edit(f.T.Context(), name, listed[i+1].ID, e))
	}
}

// wantRemoved checks that nothing of a topic is left, except records that expire by themselves.
func (f *fixture) wantRemoved(id queue.TopicID) {
	f.T.Helper()
	for _, item := range f.Records.All() {
		switch rec := item.Record.(type) {
		case *record.Topic:
			if rec.ID == id {
				f.T.Errorf("the topic still exists: %+v", rec)
			}
		case *record.Removal:
			f.T.Errorf("a removal is left: %+v", rec)
		case *record.Attempt:
			if rec.Expires == 0 {
				f.T.Errorf("an attempt that never expires: %+v", rec)
			}
		}
	}
	f.Audit()
}

// The records and bytes of a deleted topic are removed after the grace period and not before. Bytes that another topic
// shares are kept.
func TestDeletedTopicIsRemovedAfterGracePeriod(t *testing.T) {
	f := newFixture(t)
	f.createFullTopic("one", "beside")
	m, err := f.Catalog.Open(t.Context(), "one")
	f.Must(err)
	want := f.read("beside")
	if len(want) == 0 {
		t.Fatal("no dead letter shares bytes with the topic")
	}
	before := f.countStored()
	f.Must(f.Topics.Delete(t.Context(), "one"))
	f.Advance(2 * time.Minute)
	f.run()
	f.Advance(queue.GracePeriod - time.Minute)
	f.run()
	if got := f.countStored(); got != before {
		t.Errorf("within the grace period %d of %d objects are left", got, before)
	}
	removed := 0
	for range 6 {
		f.Advance(queue.GracePeriod)
		removed += f.run().Removed
	}
	if removed < 3 { // the topic, and the ids of two subscriptions
		t.Errorf("%d removals were completed, want at least 3", removed)
	}
	f.Advance(25 * time.Hour)
	f.sweep()
	f.collectAll()
	f.wantMessages("the other topic", f.read("beside"), want)
	f.wantRemoved(m.ID())
}

// The deletion of a topic, and the compactor that removes it, fail at each store call. Other compactors finish: nothing
// of the topic is left, and nothing else is lost.
func TestRemovalSurvivesFaults_Slow(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := newFixture(t)
		f.createFullTopic("one", "beside")
		m, err := f.Catalog.Open(t.Context(), "one")
		f.Must(err)
		want := f.read("beside")
		sys := f.NewProcess(testsys.WithFaults(plan))
		begun := sys.Topics.Delete(t.Context(), "one")
		s := f.compactor(fault.Meta(f.Records, plan), fault.Blob(f.Objects, plan))
		for range 5 {
			f.Advance(queue.GracePeriod + time.Minute)
			_, _ = s.Run(t.Context())
		}
		f.wantMessages("after the first compactor", f.read("beside"), want)
		plan.Heal()
		if begun != nil {
			// A deletion that failed before it put the removal record has deleted nothing. After that point it need not
			// be repeated.
			if _, _, err := meta.Fetch[*record.Name](t.Context(), f.Records, record.NameKey("one")); err == nil {
				f.Must(f.Topics.Delete(t.Context(), "one"))
			}
		}
		for range 3 {
			f.collectAll()
			f.sweep()
		}
		f.wantMessages("in the end", f.read("beside"), want)
		f.wantRemoved(m.ID())
	}, append(fault.DefaultFaults(), fault.Repeat)...)
}

// The compactor completes a deletion that crashed after its first step, and the name is free within minutes.
func TestCompactorCompletesInterruptedDeletion(t *testing.T) {
	f := newFixture(t)
	m := f.newTopic("one", topics.Config{MinSegments: 2})
	f.Send("one", large(4)...)
	plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "seal", Nth: 1, Fault: fault.CrashBefore})
	if err := f.NewProcess(testsys.WithMeta(fault.Meta(f.Records, plan))).Topics.Delete(t.Context(), "one"); err == nil {
		t.Fatal("the deletion succeeded despite the crash")
	}
	f.Advance(2 * time.Minute)
	f.run()
	if _, err := f.Records.Get(t.Context(), record.NameKey("one")); !queue.Is(err, queue.KindNotFound) {
		t.Errorf("the name is not free: %v", err)
	}
	next := f.newTopic("one", topics.Config{})
	f.Send("one", large(1)...)
	want := f.read("one")
	for range 5 {
		f.collectAll()
	}
	f.wantMessages("the new topic of that name", f.read("one"), want)
	if next.ID() == m.ID() {
		t.Error("the new topic is the old one")
	}
	f.wantRemoved(m.ID())
}

// A deletion fails at each step. If a new topic can take the name, it keeps the name and its messages while the
// compactor completes the deletion.
func TestRemovalSparesNewTopicOfSameName(t *testing.T) {
	again := 0
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := newFixture(t)
		old := f.newTopic("one", topics.Config{})
		f.Send("one", large(1)...)
		_ = f.NewProcess(testsys.WithMeta(fault.Meta(f.Records, plan))).Topics.Delete(t.Context(), "one")
		plan.Heal()
		sys := f.NewProcess()
		m, _, err := sys.Topics.Create(t.Context(), "one", topics.Config{})
		if err != nil || m.ID() == old.ID() {
			return // the name is not free yet
		}
		again++
		f.Process = sys
		f.Send("one", large(2)...)
		want := f.read("one")
		for range 3 {
			f.collectAll()
		}
		f.wantMessages("the new topic", f.read("one"), want)
		f.wantRemoved(old.ID())
	})
	if again == 0 {
		t.Error("the name was never free")
	}
}

// A topic with many segments leaves nothing behind if its creation fails halfway.
func TestInterruptedCreationLeavesNothing(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := newFixture(t)
		sys := f.NewProcess(testsys.WithMeta(fault.Meta(f.Records, plan)))
		_, _, err := sys.Topics.Create(t.Context(), "wide", topics.Config{MinSegments: 120})
		plan.Heal()
		for range 2 {
			f.collectAll()
		}
		if err == nil {
			if _, err := f.Catalog.Reload(t.Context(), "wide"); err != nil {
				t.Errorf("the topic was created but cannot be loaded: %v", err)
			}
		}
		f.Audit()
	}, append(fault.DefaultFaults(), fault.Repeat)...)
}

// A creation that stalls until its records were collected as garbage must fail, and not create a topic without
// segments.
func TestStalledCreationFails(t *testing.T) {
	f := newFixture(t)
	slow := &stallingStore{Store: f.Records, match: "put name", meanwhile: func() { f.collectAll() }}
	_, _, err := f.NewProcess(testsys.WithMeta(slow)).Topics.Create(t.Context(), "wide", topics.Config{MinSegments: 120})
	if err == nil || !slow.stalled {
		t.Errorf("got error %v, want a stalled creation that fails", err)
	}
	for range 2 {
		f.collectAll()
	}
	f.Audit()
}

// Within the grace period of a deletion, the sweep does not treat the topic's bytes as orphans.
func TestSweepSparesRecentlyDeletedTopic(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("one", topics.Config{MinSegments: 2})
	f.Send("one", large(4)...)
	f.Send("one", sized(4, 100)...)
	f.Advance(3 * time.Hour)
	before := f.countStored()
	f.Must(f.Topics.Delete(t.Context(), "one"))
	if n := f.sweep(); n != 0 || f.countStored() != before {
		t.Errorf("the sweep removed %d of %d", n, before)
	}
	for range 3 {
		f.collectAll()
	}
	f.Audit()
}

func TestRemovalResumesAcrossRuns(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("one", topics.Config{MinSegments: 8})
	for i := range 40 {
		f.Send("one", produce.Message{Key: fmt.Appendf(nil, "k%d", i), Body: []byte("x")})
	}
	f.Must(f.Topics.Delete(t.Context(), "one"))
	f.Advance(2 * time.Minute)
	f.run()
	f.Advance(queue.GracePeriod + time.Minute)
	steps := 0
	for ; steps < 50; steps++ {
		ctx := &expiringContext{Context: t.Context(), checks: 4}
		f.Must(f.compactor(f.Records, f.Objects).Run(ctx))
		if due := f.QueryAll(record.WorkPK(0))[0].Record.Key().SK; due > record.WorkSK(f.Millis(), "") {
			break
		}
	}
	if steps < 2 || steps == 50 {
		t.Errorf("the removal took %d runs, want 2 to 49", steps)
	}
	for range 3 {
		f.collectAll()
	}
	f.Audit()
}

// A deleted topic adds a bounded number of store calls, and none once it is removed.
func TestRemovalStoreCalls(t *testing.T) {
	f := newFixture(t)
	f.targetBytes = 1 << 30
	f.CreateTopic("one", topics.Config{})
	f.fill("one", 320, 0)
	m := meter.New()
	f.Must(f.NewProcess(testsys.WithMeta(m.Meta(f.Records))).Topics.Delete(t.Context(), "one"))
	if got := m.Snapshot(); got.Ops("put removal") != 1 || got.Total().Calls != 6 {
		t.Errorf("a deletion must cost 6 calls, got\n%s", got)
	}
	m = meter.New()
	s := f.compactor(m.Meta(f.Records), m.Blob(f.Objects))
	var last compact.Report
	for range 7 {
		f.Advance(queue.GracePeriod + time.Minute)
		got, err := s.Run(t.Context())
		f.Must(err)
		last.Deleted += got.Deleted
		last.Removed += got.Removed
	}
	snap := m.Snapshot()
	if last.Removed != 1 || last.Deleted < 320 || snap.Ops("delete page") != 10 || snap.Ops("put drop") > 3 || snap.Ops("put removal") > 4 {
		t.Errorf("a removal (%+v) costs\n%s", last, snap)
	}
	m = meter.New()
	f.Must(f.compactor(m.Meta(f.Records), m.Blob(f.Objects)).Run(t.Context()))
	if got := m.Snapshot(); got.Total().Calls != 1 {
		t.Errorf("a run after the removal must cost one call, got\n%s", got)
	}
	f.Audit()
}

// expiringContext is a context whose deadline has passed after it was checked a number of times.
type expiringContext struct {
	context.Context
	checks int
}

// Deadline implements context.Context.
func (b *expiringContext) Deadline() (time.Time, bool) {
	b.checks--
	if b.checks < 0 {
		return time.Now(), true
	}
	return time.Now().Add(time.Hour), true
}

func TestCursorGroupIsRemovedWithItsSegment(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("one", topics.Config{Retention: record.Retention{Age: time.Hour}})
	f.Send("one", sized(2, 50)...)
	segment := f.Topic("one").Open[0].ID
	f.PutRecord(&record.GroupPosition{Segment: segment})
	f.PutRecord(&record.GroupMembers{Segment: segment})
	for range 4 {
		f.splitAndArchive("one")
	}
	for range 10 {
		f.Advance(30 * time.Hour)
		f.run()
	}
	heads, group := f.QueryAll(record.HeadPK(segment)), f.QueryAll(record.GroupPositionKey(segment).PK)
	if len(heads)+len(group) > 0 {
		t.Errorf("%d records of the segment and %d of its group are left", len(heads), len(group))
	}
}
