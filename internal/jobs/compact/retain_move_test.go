package compact_test

import (
	"bytes"
	"fmt"
	"maps"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/jobs/scale"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// newTTLRig is a rig that behaves like DynamoDB: the compactor leaves payload records to the store's TTL.
func newTTLRig(t *testing.T) *rig {
	t.Helper()
	r := newRig(t)
	r.paid = true
	return r
}

func keepFor(age time.Duration) topics.Config {
	return topics.Config{Retention: record.Retention{Age: age}}
}

func (r *rig) setAge(topic string, age time.Duration) topics.Status {
	r.t.Helper()
	st, err := r.sys.Topics.Update(r.t.Context(), topic, wire.TopicPatch{Retention: &wire.Retention{Age: new(age.Seconds())}})
	if err != nil {
		r.t.Fatal(err)
	}
	return st
}

func (r *rig) topicStatus(topic string) topics.Status {
	r.t.Helper()
	st, err := r.sys.Topics.Status(r.t.Context(), topic)
	if err != nil {
		r.t.Fatal(err)
	}
	return st
}

func (r *rig) forkTopic(from, to string) {
	r.t.Helper()
	if _, _, err := r.sys.Topics.Fork(r.t.Context(), from, to, topics.Start{Kind: topics.StartLatest}); err != nil {
		r.t.Fatal(err)
	}
}

func (r *rig) truncateAt(topic string, offset queue.Offset) {
	r.t.Helper()
	cut := topics.Start{Kind: topics.StartCut, Cut: map[queue.SegmentID]queue.Offset{r.segment(topic): offset}}
	if _, err := r.sys.Topics.Truncate(r.t.Context(), topic, cut); err != nil {
		r.t.Fatal(err)
	}
}

// splitAndArchive splits the first open segment of a topic, and archives all but the last sealed ones.
func (r *rig) splitAndArchive(topic string) {
	r.t.Helper()
	sys := system.New(system.Deps{Meta: r.meta, Blob: r.blob, IDs: r.ids, Clock: r.clock, PayloadTTL: true, KeepSealed: 1})
	m, err := sys.Topics.Reload(r.t.Context(), topic)
	if err == nil {
		_, err = sys.Scale.Split(r.t.Context(), scale.SplitRequest{Topic: topic, Segment: m.Open[0].ID})
	}
	r.pass(time.Hour)
	if err == nil {
		m, err = sys.Topics.Reload(r.t.Context(), topic)
	}
	if err == nil {
		err = sys.Topics.Archive(r.t.Context(), m)
	}
	if err != nil {
		r.t.Fatal(err)
	}
}

// readSegments reads the segments that some messages are in, also archived and inherited ones.
func (r *rig) readSegments(topic string, of map[queue.MessageID]seen) map[queue.MessageID]seen {
	r.t.Helper()
	sys, out := r.system(r.meta, r.blob, r.clock), make(map[queue.MessageID]seen)
	for id := range of {
		if id.Offset != 0 {
			continue
		}
		got, err := sys.Consume.Records(r.t.Context(), consume.RecordsRequest{Topic: topic, Segment: id.Segment, Limit: 1000})
		if err != nil {
			r.t.Fatal(err)
		}
		for _, d := range got.Deliveries {
			r.decode(d, out)
		}
	}
	return out
}

// sendSmall sends n messages, each in a payload record of its own.
func (r *rig) sendSmall(topic string, n int) {
	r.t.Helper()
	for i := range n {
		r.send(topic, produce.Message{Key: fmt.Append(nil, i), Body: fmt.Append(nil, topic, r.now.Load())})
	}
}

// outage lets time pass without a compactor. The store deletes records at the first moment that it may.
func (r *rig) outage(d time.Duration) {
	r.pass(d)
	r.meta.Sweep(queue.MillisOf(r.clock()).Add(storeLead))
}

// operate lets time pass with a compactor: every five minutes at first, as on AWS, and then in larger steps.
func (r *rig) operate(d time.Duration) {
	r.t.Helper()
	for i := 0; d > 0; i++ {
		step := min(d, day)
		if i < 12 {
			step = min(d, 5*time.Minute)
		}
		r.outage(step)
		r.run()
		d -= step
	}
}

// wantSaved checks that a topic has exactly these messages, counts exactly these, and has nothing left to move.
func (r *rig) wantSaved(topic string, want map[queue.MessageID]seen) {
	r.t.Helper()
	r.same(topic, r.read(topic), want)
	if st := r.topicStatus(topic); st.Messages != uint64(len(want)) || len(st.Lost.Segments) > 0 || st.MovingPayloads || st.Topic.AgeRaised != 0 {
		r.t.Errorf("%s counts %d of %d messages; lost %+v, moving %t, raised %v", topic, st.Messages, len(want), st.Lost, st.MovingPayloads, st.Topic.AgeRaised)
	}
}

// TestRaisedAgeSavesPayloads: messages in tails, pages, sealed and archived segments outlive the former age, also if it is raised
// in their last minute. They go when the new age is over.
func TestRaisedAgeSavesPayloads(t *testing.T) {
	for name, age := range map[string]time.Duration{"30 days": 30 * day, "no age": 0} {
		t.Run(name, func(t *testing.T) {
			r := newTTLRig(t)
			r.create("one", keepFor(7*day))
			r.fill("one", 70, 0)
			want := r.read("one")
			for range 3 {
				r.splitAndArchive("one")
				r.sendSmall("one", 8)
				maps.Copy(want, r.read("one"))
			}
			r.operate(7*day - 3*time.Hour - time.Minute)
			if st := r.setAge("one", age); !st.MovingPayloads || len(st.Lost.Segments) > 0 || st.Archived == 0 {
				t.Errorf("after the update: moving %t, lost %+v, %d archived segments", st.MovingPayloads, st.Lost, st.Archived)
			}
			r.operate(22 * day)
			if n := r.payloads(); n != 0 {
				t.Errorf("%d payload records were not left to expire", n)
			}
			r.same("after the former age", r.readSegments("one", want), want)
			if st := r.topicStatus("one"); st.Messages != uint64(len(want)) || st.Topic.AgeRaised != 0 {
				t.Errorf("%d of %d messages are counted; raised %v", st.Messages, len(want), st.Topic.AgeRaised)
			}
			r.operate(4 * day)
			if n := r.stored(); (n == 0) != (age != 0) {
				t.Errorf("%d objects are stored on day 33", n)
			}
			r.audit()
		})
	}
}

// TestRaisedAgeOfForks: a fork saves what it inherits by its own age, whatever becomes of its ancestors.
func TestRaisedAgeOfForks(t *testing.T) {
	remove := func(r *rig, topic string) {
		if err := r.sys.Topics.Delete(r.t.Context(), topic); err != nil {
			r.t.Fatal(err)
		}
	}
	for name, prepare := range map[string]func(r *rig){
		"the fork is raised": func(r *rig) { r.forkTopic("one", "kept"); r.setAge("kept", 30*day) },
		"a fork of a fork is raised, and its ancestors are deleted": func(r *rig) {
			r.forkTopic("one", "two")
			r.forkTopic("two", "kept")
			r.setAge("kept", 0)
			remove(r, "one")
			remove(r, "two")
		},
		"the parent is raised, forked and lowered before the compactor runs": func(r *rig) {
			r.setAge("one", 0)
			r.forkTopic("one", "kept")
			r.setAge("one", day)
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newTTLRig(t)
			r.create("one", keepFor(7*day))
			r.fill("one", 50, 0)
			want := r.read("one")
			r.operate(day)
			prepare(r)
			r.operate(20 * day)
			r.same("the fork", r.readSegments("kept", want), want)
			if st := r.topicStatus("kept"); st.Messages != uint64(len(want)) || st.Topic.AgeRaised != 0 {
				t.Errorf("%d of %d messages are counted; raised %v", st.Messages, len(want), st.Topic.AgeRaised)
			}
			remove(r, "kept")
			r.operate(15 * day)
			if n := r.stored(); n != 0 {
				t.Errorf("%d objects and payload records are left", n)
			}
		})
	}
}

// TestRaisedAgeOfDeadLetters: dead letters have payload records of their own, several letters in one.
func TestRaisedAgeOfDeadLetters(t *testing.T) {
	r := newTTLRig(t)
	r.create("dead", keepFor(day))
	r.create("one", keepFor(day))
	sub := topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"}
	if _, _, err := r.sys.Topics.CreateSubscription(t.Context(), "one", "sub", sub, topics.Start{}); err != nil {
		t.Fatal(err)
	}
	r.sendSmall("one", 5)
	claimed, err := r.sys.Consume.Claim(t.Context(), consume.ClaimRequest{Topic: "one", Subscription: "sub", MaxMessages: 5})
	if err != nil {
		t.Fatal(err)
	}
	var receipts []queue.Receipt
	for _, d := range claimed.Deliveries {
		receipts = append(receipts, queue.Receipt{Segment: d.Segment, Claim: d.Claim, Lo: d.Offset, Hi: d.Offset + queue.Offset(d.Count)})
	}
	if _, err := r.sys.Consume.Release(t.Context(), "one", "sub", receipts, consume.ReleaseOptions{DeadLetter: true}); err != nil {
		t.Fatal(err)
	}
	want := r.read("dead")
	if len(want) != 5 {
		t.Fatalf("%d dead letters", len(want))
	}
	r.setAge("dead", 14*day)
	r.operate(10 * day)
	r.wantSaved("dead", want)
	r.audit()
}

// TestRaiseLowerRaise: progress of an earlier raise does not count for a later one. A writer that still has the former age in its
// cache does not lose its message either.
func TestRaiseLowerRaise(t *testing.T) {
	r := newTTLRig(t)
	r.create("one", keepFor(day))
	r.sendSmall("one", 40)
	r.operate(time.Hour)
	r.setAge("one", 30*day)
	r.setAge("one", day)
	r.operate(10 * time.Minute) // the compactor passes all refs, and finds none at risk
	if n := len(r.objects()); n != 0 {
		t.Errorf("%d objects were written although the age is as before", n)
	}
	r.setAge("one", 2*time.Hour)
	stale := r.system(r.meta, r.blob, r.clock)
	if _, err := stale.Topics.Open(t.Context(), "one"); err != nil {
		t.Fatal(err)
	}
	r.setAge("one", 10*day)
	r.run()
	r.sys, stale = stale, r.sys
	r.sendSmall("one", 3)
	r.sys = stale
	want := r.read("one")
	r.operate(9 * day)
	if len(want) != 43 {
		t.Fatalf("%d messages", len(want))
	}
	r.wantSaved("one", want)
	r.audit()
}

// TestLateRaiseReportsLoss: the update names the messages that it is too late for, the counts leave them out, and the rest is saved.
func TestLateRaiseReportsLoss(t *testing.T) {
	for name, age := range map[string]time.Duration{"30 days": 30 * day, "no age": 0} {
		t.Run(name, func(t *testing.T) {
			r := newTTLRig(t)
			r.create("one", keepFor(7*day))
			r.subscribe("one", "slow")
			r.sendSmall("one", 40)
			r.pass(3 * time.Hour)
			r.sendSmall("one", 5)
			r.outage(7*day - time.Hour)
			want := r.read("one")
			st := r.setAge("one", age)
			if lost := st.Lost.Segments[r.segment("one")]; lost.First != 0 || lost.Next != 40 || lost.Messages != 40 || st.Messages != 5 || len(want) != 5 {
				t.Errorf("lost %+v, %d messages are counted and %d readable", st.Lost, st.Messages, len(want))
			}
			r.operate(10 * day)
			r.wantSaved("one", want)
			if kept := r.retained("one"); kept.Dropped[record.DropAge].Messages != 40 || kept.Unread["slow"] != 40 {
				t.Errorf("dropped: %+v", kept)
			}
			r.audit()
		})
	}
}

// TestLossBetweenReadableMessages: the compactor does not run until payloads have expired. The large messages between them stay,
// and the lost ones are counted before and after it runs again, and after a truncation.
func TestLossBetweenReadableMessages(t *testing.T) {
	r := newTTLRig(t)
	r.create("one", keepFor(day))
	for range 20 {
		r.send("one", produce.Message{Body: bytes.Repeat([]byte{'x'}, 2*queue.InlinePayloadBytes)})
		r.send("one", produce.Message{Body: []byte("ab")}, produce.Message{Body: []byte("cd")})
	}
	r.setAge("one", 0)
	check := func(when string, readable, lost uint64) {
		t.Helper()
		st := r.topicStatus("one")
		messages, size := st.Lost.Total()
		if got := uint64(len(r.read("one"))); got != readable || st.Messages != readable || messages != lost || size != 2*lost ||
			st.Bytes != readable*2*queue.InlinePayloadBytes {
			t.Errorf("%s: %d messages are readable, %d counted with %d bytes; lost %+v", when, got, st.Messages, st.Bytes, st.Lost)
		}
	}
	r.outage(2 * day)
	check("without a compactor", 20, 40)
	r.operate(2 * day)
	check("after the compactor ran", 20, 40)
	if r.topicStatus("one").MovingPayloads {
		t.Error("the move has not ended")
	}
	r.truncateAt("one", 30)
	check("after a truncation", 10, 20)
	r.operate(2 * day)
	check("after the next visit", 10, 20)
	r.truncateAt("one", 60)
	r.operate(2 * day)
	r.wantSaved("one", nil)
	r.audit()
}

// TestMoveMarginProtectsCachedPages: whenever the compactor gets to a payload, a reader that cached its page just before either
// reads the message or the topic reports it as lost.
func TestMoveMarginProtectsCachedPages(t *testing.T) {
	for _, late := range []time.Duration{40 * time.Minute, 55 * time.Minute} {
		r := newTTLRig(t)
		r.create("one", keepFor(day))
		r.sendSmall("one", queue.RollRefs)
		r.setAge("one", 0)
		r.outage(day + late)
		reader := r.system(r.meta, r.blob, r.clock)
		r.readBy(reader, "one")
		r.run()
		r.outage(queue.PageTTL - time.Second)
		lost, _ := r.topicStatus("one").Lost.Total()
		if got := len(r.readBy(reader, "one")); got+int(lost) != queue.RollRefs || (lost == 0) != (late == 40*time.Minute) {
			t.Errorf("%v after the former age: %d messages were read, %d are lost", late, got, lost)
		}
	}
}

// TestMoveSurvivesFaults: a move that fails at any store call is completed in time by later runs, and leaks nothing.
func TestMoveSurvivesFaults(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		r := newTTLRig(t)
		r.create("one", keepFor(day))
		for range 2 { // two pages and a tail
			r.sendSmall("one", 2)
			r.rollAll("one")
		}
		r.sendSmall("one", 2)
		want := r.read("one")
		r.pass(day - time.Minute)
		r.setAge("one", 30*day)
		compactor := r.compactor(fault.Meta(r.meta, plan), fault.Blob(r.blob, plan))
		for range 2 { // the move, and then its end
			_, _ = compactor.Run(t.Context())
			r.pass(11 * time.Minute)
		}
		plan.Heal()
		next := r.compactor(r.meta, r.blob) // the same one each time: it has to see a lease end
		for range 4 {
			if _, err := next.Run(t.Context()); err != nil {
				t.Fatal(err)
			}
			r.outage(5 * time.Minute)
		}
		r.outage(day)
		r.settle()
		r.wantSaved("one", want)
		r.audit()
	}, append(fault.DefaultFaults(), fault.Repeat)...)
}

// TestUnraisedAgeMovesNothing: a lower age, or another limit, leaves the payloads to the store's TTL without reading them.
func TestUnraisedAgeMovesNothing(t *testing.T) {
	r := newTTLRig(t)
	r.create("one", keepFor(7*day))
	r.sendSmall("one", 40)
	if st := r.setAge("one", 6*day); st.MovingPayloads || st.Topic.AgeRaised != 0 {
		t.Errorf("a lower age starts a move: %+v", st.Topic)
	}
	calls := meter.New()
	compactor := r.compactor(calls.Meta(r.meta), calls.Blob(r.blob))
	for range 9 {
		r.outage(day)
		if _, err := compactor.Run(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	if got := calls.Snapshot(); got.Ops("get payload")+got.Ops("delete payload") != 0 || r.stored() != 0 {
		t.Errorf("%d records are left; the compactor made\n%s", r.stored(), got)
	}
}
