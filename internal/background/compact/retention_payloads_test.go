package compact_test

import (
	"bytes"
	"fmt"
	"maps"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/logread"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// newTTLFixture returns a fixture that behaves like DynamoDB: the compactor leaves payload records to the store's TTL.
func newTTLFixture(t *testing.T) *fixture {
	t.Helper()
	f := newFixture(t)
	f.paidCalls = true
	return f
}

func (f *fixture) setAge(topic string, age time.Duration) topics.Status {
	f.T.Helper()
	st, err := f.Topics.Update(f.T.Context(), topic, wire.TopicPatch{Retention: &wire.Retention{Age: new(age.Seconds())}})
	f.Must(err)
	return st
}

func (f *fixture) forkTopic(from, to string) {
	f.T.Helper()
	f.Must(f.Topics.Fork(f.T.Context(), from, to, topics.Start{Kind: topics.StartLatest}))
}

func (f *fixture) truncateAt(topic string, offset queue.Offset) {
	f.T.Helper()
	cut := topics.Start{Kind: topics.StartCut, Cut: map[queue.SegmentID]queue.Offset{f.firstSegment(topic): offset}}
	f.Must(f.Topics.Truncate(f.T.Context(), topic, cut))
}

// splitAndArchive splits the first open segment of a topic, and archives all but the last sealed ones.
func (f *fixture) splitAndArchive(topic string) {
	f.T.Helper()
	sys := f.NewProcess(func(d *system.Deps) { d.KeepSealed = 1 })
	m, err := sys.Catalog.Reload(f.T.Context(), topic)
	if err == nil {
		_, err = sys.Scale.Split(f.T.Context(), scale.SplitRequest{Topic: topic, Segment: m.Open[0].ID})
	}
	f.Advance(time.Hour)
	if err == nil {
		m, err = sys.Catalog.Reload(f.T.Context(), topic)
	}
	if err == nil {
		err = sys.Catalog.Archive(f.T.Context(), m)
	}
	f.Must(err)
}

// readSegments reads the segments of the given messages, including archived and inherited ones.
func (f *fixture) readSegments(topic string, of map[queue.MessageID]readMessage) map[queue.MessageID]readMessage {
	f.T.Helper()
	sys, out := f.NewProcess(), make(map[queue.MessageID]readMessage)
	for id := range of {
		if id.Offset != 0 {
			continue
		}
		got, err := sys.LogRead.Records(f.T.Context(), logread.RecordsRequest{Topic: topic, Segment: id.Segment, Limit: 1000})
		f.Must(err)
		for _, d := range got.Deliveries {
			f.decode(d, out)
		}
	}
	return out
}

// sendSmall sends n messages, each in a payload record of its own.
func (f *fixture) sendSmall(topic string, n int) {
	f.T.Helper()
	for i := range n {
		f.Send(topic, produce.Message{Key: fmt.Append(nil, i), Body: fmt.Append(nil, topic, int64(f.Millis()))})
	}
}

// advanceWithoutCompactor lets time pass without a compactor. The store deletes records as early as it may.
func (f *fixture) advanceWithoutCompactor(d time.Duration) {
	f.Advance(d)
	f.Records.Sweep(f.Millis().Add(storeLead))
}

// advanceWithCompactor lets time pass with a compactor, which runs every five minutes at first, as on AWS, and then
// daily.
func (f *fixture) advanceWithCompactor(d time.Duration) {
	f.T.Helper()
	for i := 0; d > 0; i++ {
		step := min(d, day)
		if i < 12 {
			step = min(d, 5*time.Minute)
		}
		f.advanceWithoutCompactor(step)
		f.run()
		d -= step
	}
}

// wantSaved checks that a topic has and counts exactly these messages, and has no payloads left to move.
func (f *fixture) wantSaved(topic string, want map[queue.MessageID]readMessage) {
	f.T.Helper()
	f.wantMessages(topic, f.read(topic), want)
	if st := f.Status(topic); st.Messages != uint64(len(want)) || len(st.Lost.Segments) > 0 || st.MovingPayloads ||
		st.Topic.AgeRaised != 0 {
		f.T.Errorf("%s counts %d of %d messages; lost %+v, moving %t, raised %v", topic, st.Messages, len(want), st.Lost,
			st.MovingPayloads, st.Topic.AgeRaised)
	}
}

// Messages in tails, pages, and sealed and archived segments outlive the former age, even if it is raised in their last
// minute. They are dropped at the new age.
func TestRaisedAgeSavesPayloads(t *testing.T) {
	for name, age := range map[string]time.Duration{"30 days": 30 * day, "no age": 0} {
		t.Run(name, func(t *testing.T) {
			f := newTTLFixture(t)
			f.CreateTopic("one", withRetention(topics.Retention{Age: 7 * day}))
			f.fill("one", 70, 0)
			want := f.read("one")
			for range 3 {
				f.splitAndArchive("one")
				f.sendSmall("one", 8)
				maps.Copy(want, f.read("one"))
			}
			f.advanceWithCompactor(7*day - 3*time.Hour - time.Minute)
			if st := f.setAge("one", age); !st.MovingPayloads || len(st.Lost.Segments) > 0 || st.Archived == 0 {
				t.Errorf("after the update: moving %t, lost %+v, %d archived segments", st.MovingPayloads, st.Lost, st.Archived)
			}
			f.advanceWithCompactor(22 * day)
			if n := f.countPayloads(); n != 0 {
				t.Errorf("%d payload records were not left to expire, want 0", n)
			}
			f.wantMessages("after the former age", f.readSegments("one", want), want)
			if st := f.Status("one"); st.Messages != uint64(len(want)) || st.Topic.AgeRaised != 0 {
				t.Errorf("%d of %d messages are counted; raised %v", st.Messages, len(want), st.Topic.AgeRaised)
			}
			f.advanceWithCompactor(4 * day)
			if n := f.countStored(); (n == 0) != (age != 0) {
				t.Errorf("%d objects are stored on day 33", n)
			}
			f.Audit()
		})
	}
}

// A fork keeps inherited messages for its own retention age, whatever happens to its ancestors.
func TestRaisedAgeSavesInheritedPayloads(t *testing.T) {
	remove := func(f *fixture, topic string) {
		f.Must(f.Topics.Delete(f.T.Context(), topic))
	}
	for name, prepare := range map[string]func(f *fixture){
		"the fork is raised": func(f *fixture) { f.forkTopic("one", "kept"); f.setAge("kept", 30*day) },
		"a fork of a fork is raised, and its ancestors are deleted": func(f *fixture) {
			f.forkTopic("one", "two")
			f.forkTopic("two", "kept")
			f.setAge("kept", 0)
			remove(f, "one")
			remove(f, "two")
		},
		"the parent is raised, forked and lowered before the compactor runs": func(f *fixture) {
			f.setAge("one", 0)
			f.forkTopic("one", "kept")
			f.setAge("one", day)
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newTTLFixture(t)
			f.CreateTopic("one", withRetention(topics.Retention{Age: 7 * day}))
			f.fill("one", 50, 0)
			want := f.read("one")
			f.advanceWithCompactor(day)
			prepare(f)
			f.advanceWithCompactor(20 * day)
			f.wantMessages("the fork", f.readSegments("kept", want), want)
			if st := f.Status("kept"); st.Messages != uint64(len(want)) || st.Topic.AgeRaised != 0 {
				t.Errorf("%d of %d messages are counted; raised %v", st.Messages, len(want), st.Topic.AgeRaised)
			}
			remove(f, "kept")
			f.advanceWithCompactor(15 * day)
			if n := f.countStored(); n != 0 {
				t.Errorf("%d objects and payload records are left, want 0", n)
			}
		})
	}
}

// Dead letters have their own payload records, with several messages in each.
func TestRaisedAgeSavesDeadLetters(t *testing.T) {
	f := newTTLFixture(t)
	f.CreateTopic("dead", withRetention(topics.Retention{Age: day}))
	f.CreateTopic("one", withRetention(topics.Retention{Age: day}))
	sub := topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"}
	f.Subscribe("one", "sub", sub)
	f.sendSmall("one", 5)
	claimed, err := f.Consume.Claim(t.Context(), consume.ClaimRequest{Topic: "one", Subscription: "sub", MaxMessages: 5})
	f.Must(err)
	receipts := testsys.Receipts(claimed)
	f.Must(f.Consume.Release(t.Context(), "one", "sub", receipts, consume.ReleaseOptions{DeadLetter: true}))
	want := f.read("dead")
	if len(want) != 5 {
		t.Fatalf("got %d dead letters, want 5", len(want))
	}
	f.setAge("dead", 14*day)
	f.advanceWithCompactor(10 * day)
	f.wantSaved("dead", want)
	f.Audit()
}

// The progress of an earlier raise does not count for a later one. A writer that has cached the former age does not
// lose its message either.
func TestSecondRaiseRestartsTheMove(t *testing.T) {
	f := newTTLFixture(t)
	f.CreateTopic("one", withRetention(topics.Retention{Age: day}))
	f.sendSmall("one", 40)
	f.advanceWithCompactor(time.Hour)
	f.setAge("one", 30*day)
	f.setAge("one", day)
	f.advanceWithCompactor(10 * time.Minute) // the compactor passes all refs, and finds none at risk
	if n := len(f.ObjectKeys()); n != 0 {
		t.Errorf("%d objects were written although the age is as before, want 0", n)
	}
	f.setAge("one", 2*time.Hour)
	stale := f.NewProcess()
	f.Must(stale.Catalog.Open(t.Context(), "one"))
	f.setAge("one", 10*day)
	f.run()
	f.Process, stale = stale, f.Process
	f.sendSmall("one", 3)
	f.Process = stale
	want := f.read("one")
	f.advanceWithCompactor(9 * day)
	if len(want) != 43 {
		t.Fatalf("got %d messages, want 43", len(want))
	}
	f.wantSaved("one", want)
	f.Audit()
}

// The update reports the messages for which it comes too late. The counts exclude them, and the other messages are
// saved.
func TestLateRaiseReportsLoss(t *testing.T) {
	for name, age := range map[string]time.Duration{"30 days": 30 * day, "no age": 0} {
		t.Run(name, func(t *testing.T) {
			f := newTTLFixture(t)
			f.CreateTopic("one", withRetention(topics.Retention{Age: 7 * day}))
			f.Subscribe("one", "slow", topics.SubscriptionConfig{})
			f.sendSmall("one", 40)
			f.Advance(3 * time.Hour)
			f.sendSmall("one", 5)
			f.advanceWithoutCompactor(7*day - time.Hour)
			want := f.read("one")
			st := f.setAge("one", age)
			if lost := st.Lost.Segments[f.firstSegment("one")]; lost.First != 0 || lost.Next != 40 || lost.Messages != 40 ||
				st.Messages != 5 || len(want) != 5 {
				t.Errorf("lost %+v, %d messages are counted and %d readable", st.Lost, st.Messages, len(want))
			}
			f.advanceWithCompactor(10 * day)
			f.wantSaved("one", want)
			if kept := f.retained("one"); kept.Dropped[record.DropAge].Messages != 40 || kept.Unread["slow"] != 40 {
				t.Errorf("got counts %+v, want 40 dropped by age, all unread", kept)
			}
			f.Audit()
		})
	}
}

// The compactor does not run until payloads have expired. The large messages between them stay. The lost ones are
// counted before and after the next run, and after a truncation.
func TestLossBetweenReadableMessagesIsCounted(t *testing.T) {
	f := newTTLFixture(t)
	f.CreateTopic("one", withRetention(topics.Retention{Age: day}))
	for range 20 {
		f.Send("one", produce.Message{Body: bytes.Repeat([]byte{'x'}, 2*queue.InlinePayloadBytes)})
		f.Send("one", produce.Message{Body: []byte("ab")}, produce.Message{Body: []byte("cd")})
	}
	f.setAge("one", 0)
	check := func(when string, readable, lost uint64) {
		t.Helper()
		st := f.Status("one")
		messages, size := st.Lost.Total()
		if got := uint64(len(f.read("one"))); got != readable || st.Messages != readable || messages != lost || size != 2*lost ||
			st.Bytes != readable*2*queue.InlinePayloadBytes {
			t.Errorf("%s: %d messages are readable, %d counted with %d bytes; lost %+v", when, got, st.Messages, st.Bytes, st.Lost)
		}
	}
	f.advanceWithoutCompactor(2 * day)
	check("without a compactor", 20, 40)
	f.advanceWithCompactor(2 * day)
	check("after the compactor ran", 20, 40)
	if f.Status("one").MovingPayloads {
		t.Error("the move has not ended")
	}
	f.truncateAt("one", 30)
	check("after a truncation", 10, 20)
	f.advanceWithCompactor(2 * day)
	check("after the next retention pass", 10, 20)
	f.truncateAt("one", 60)
	f.advanceWithCompactor(2 * day)
	f.wantSaved("one", nil)
	f.Audit()
}

// Whenever the compactor reaches a payload, either a reader that has just cached its page can read the message, or the
// topic reports it as lost.
func TestMoveMarginProtectsCachedPages(t *testing.T) {
	for _, late := range []time.Duration{40 * time.Minute, 55 * time.Minute} {
		f := newTTLFixture(t)
		f.CreateTopic("one", withRetention(topics.Retention{Age: day}))
		f.sendSmall("one", queue.RollRefs)
		f.setAge("one", 0)
		f.advanceWithoutCompactor(day + late)
		reader := f.NewProcess()
		f.readWith(reader, "one")
		f.run()
		f.advanceWithoutCompactor(queue.PageTTL - time.Second)
		lost, _ := f.Status("one").Lost.Total()
		if got := len(f.readWith(reader, "one")); got+int(lost) != queue.RollRefs || (lost == 0) != (late == 40*time.Minute) {
			t.Errorf("%v after the former age: %d messages were read, %d are lost", late, got, lost)
		}
	}
}

func TestMoveSurvivesLostResponses(t *testing.T) {
	checkMoveUnderFaults(t, fault.FailAfter)
}

func TestMoveSurvivesFaults_Slow(t *testing.T) {
	checkMoveUnderFaults(t, append(fault.DefaultFaults(), fault.Repeat)...)
}

// A move that fails at any store call is completed in time by later runs, and leaks nothing.
func checkMoveUnderFaults(t *testing.T, faults ...fault.Fault) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := newTTLFixture(t)
		f.CreateTopic("one", withRetention(topics.Retention{Age: day}))
		for range 2 { // two pages and a tail
			f.sendSmall("one", 2)
			f.rollAll("one")
		}
		f.sendSmall("one", 2)
		want := f.read("one")
		f.Advance(day - time.Minute)
		f.setAge("one", 30*day)
		compactor := f.compactor(fault.Meta(f.Records, plan), fault.Blob(f.Objects, plan))
		for range 2 { // the move, and then its end
			_, _ = compactor.Run(t.Context())
			f.Advance(11 * time.Minute)
		}
		plan.Heal()
		next := f.compactor(f.Records, f.Objects) // reused, because it must observe the lease for a TTL
		for range 4 {
			f.Must(next.Run(t.Context()))
			f.advanceWithoutCompactor(5 * time.Minute)
		}
		f.advanceWithoutCompactor(day)
		f.collectAll()
		f.wantSaved("one", want)
		f.Audit()
	}, faults...)
}

// A lower age, or another limit, leaves the payloads to the store's TTL without reading them.
func TestUnraisedAgeMovesNothing(t *testing.T) {
	f := newTTLFixture(t)
	f.CreateTopic("one", withRetention(topics.Retention{Age: 7 * day}))
	f.sendSmall("one", 40)
	if st := f.setAge("one", 6*day); st.MovingPayloads || st.Topic.AgeRaised != 0 {
		t.Errorf("a lower age starts a move: %+v", st.Topic)
	}
	calls := meter.New()
	compactor := f.compactor(calls.Meta(f.Records), calls.Blob(f.Objects))
	for range 9 {
		f.advanceWithoutCompactor(day)
		f.Must(compactor.Run(t.Context()))
	}
	if got := calls.Snapshot(); got.Ops("get payload")+got.Ops("delete payload") != 0 || f.countStored() != 0 {
		t.Errorf("%d records are left; the compactor made\n%s", f.countStored(), got)
	}
}
