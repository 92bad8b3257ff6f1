package compact_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// table returns the config of a topic that keeps only the newest message of each key.
func table(segments int) topics.Config {
	return topics.Config{MinSegments: segments, Compaction: record.LatestPerKey, TombstoneGrace: 24 * time.Hour}
}

// scheduleCleaner puts a work record that has a topic compacted by key.
func (f *fixture) scheduleCleaner(topic string) {
	f.T.Helper()
	m := f.Topic(topic)
	work := &record.Work{Due: f.Millis(), Segment: m.Open[0].ID, Topic: m.ID()}
	f.PutRecord(work)
}

// sendUpdates writes each of the keys once per round.
func (f *fixture) sendUpdates(topic string, keys, rounds int) {
	f.T.Helper()
	for round := range rounds {
		var msgs []produce.Message
		for k := range keys {
			msgs = append(msgs, produce.Message{Key: fmt.Appendf(nil, "k%d", k), Body: fmt.Appendf(nil, "%d/%d", k, round)})
		}
		f.holdClock(func() { f.Send(topic, msgs...) })
	}
}

// wantLastRound checks that a topic has exactly the last round of sendUpdates, and that its status agrees.
func (f *fixture) wantLastRound(topic string, keys, rounds int) {
	f.T.Helper()
	got, bytes := f.read(topic), uint64(0)
	for id, m := range got {
		bytes += uint64(len(m.body))
		var k, round int
		if _, err := fmt.Sscanf(m.body, "%d/%d", &k, &round); err != nil || m.key != fmt.Sprintf("k%d", k) || round != rounds-1 {
			f.T.Errorf("%s is %+v, want a message of the last round", id, m)
		}
	}
	if len(got) != keys {
		f.T.Errorf("%d messages, want %d", len(got), keys)
	}
	st, err := f.Topics.Status(f.T.Context(), topic)
	if err != nil || st.Messages != uint64(keys) || st.Bytes > bytes {
		f.T.Errorf("the status has %d messages of %d bytes, want %d of %d: %v", st.Messages, st.Bytes, keys, bytes, err)
	}
}

// Only the last of 100 updates of each key is left, in one object per segment. A subscription that starts at the
// beginning receives exactly these.
func TestCleanerKeepsNewestOfEachKey(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("table", table(2))
	f.sendUpdates("table", 100, 100)
	f.Advance(queue.CompactAge + time.Minute)
	f.scheduleCleaner("table")
	f.run()
	f.wantLastRound("table", 100, 100)
	f.collectAll()
	f.Audit()
	if n := f.countStored(); n != 2 {
		t.Errorf("%d objects and payloads are left, want 2", n)
	}
	f.Subscribe("table", "late", topics.SubscriptionConfig{})
	n := 0
	for {
		got, err := f.Consume.Claim(t.Context(), consume.ClaimRequest{Topic: "table", Subscription: "late", MaxMessages: 1000})
		f.Must(err)
		if len(got.Deliveries) == 0 {
			break
		}
		for _, d := range got.Deliveries {
			n += d.Count
		}
	}
	if n != 100 {
		t.Errorf("%d messages were delivered, want 100", n)
	}
}

// The compactor finds a topic that is compacted by key, whether it was created that way or updated later.
func TestCleanerIsScheduledAutomatically(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("table", table(1))
	f.CreateTopic("later", topics.Config{})
	for _, name := range []string{"table", "later"} {
		f.sendUpdates(name, 5, 10)
	}
	f.Advance(queue.CompactAge + 2*queue.ClockSlack)
	f.run()
	f.wantLastRound("table", 5, 10)
	if n := len(f.read("later")); n != 50 {
		t.Fatalf("%d messages of another topic are left, want 50", n)
	}
	latest := record.LatestPerKey
	f.Must(f.Topics.Update(t.Context(), "later", wire.TopicPatch{Compaction: &latest}))
	f.run()
	f.wantLastRound("later", 5, 10)
	f.sendUpdates("table", 5, 20)
	f.Advance(queue.CompactAge + 2*queue.ClockSlack)
	f.run()
	f.wantLastRound("table", 5, 20)
}

// Messages that a subscription has not finished stay, unless the topic sets CompactUnread.
func TestCleanerKeepsUnreadMessages(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("table", table(1))
	f.Subscribe("table", "idle", topics.SubscriptionConfig{})
	f.sendUpdates("table", 5, 10)
	f.Advance(queue.CompactAge + 2*queue.ClockSlack)
	f.run()
	if n := len(f.read("table")); n != 50 {
		t.Fatalf("%d messages are left, want 50", n)
	}
	unread := true
	f.Must(f.Topics.Update(t.Context(), "table", wire.TopicPatch{CompactUnread: &unread}))
	f.run()
	f.wantLastRound("table", 5, 10)
}

func TestCleanerKeepsBytesOfDeadLetters(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("table", table(1))
	f.CreateTopic("dead", topics.Config{})
	sub := topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"}
	f.Subscribe("table", "sub", sub)
	f.sendUpdates("table", 5, 10)
	f.deadLetter(f.Process, "table", 50)
	dead := f.read("dead")
	f.Advance(queue.CompactAge + 2*queue.ClockSlack)
	f.run()
	f.wantLastRound("table", 5, 10)
	f.collectAll()
	if len(dead) != 50 {
		t.Errorf("got %d dead letters, want 50", len(dead))
	}
	f.wantMessages("dead", f.read("dead"), dead)
	f.Audit()
}

// Several compactors clean a topic while it is written and read.
func TestConcurrentCleanersLoseNothing(t *testing.T) {
	f := newConcurrentFixture(t)
	f.targetBytes = 2000
	f.CreateTopic("table", table(2))
	f.sendUpdates("table", 50, 40)
	f.Advance(queue.CompactAge + 2*queue.ClockSlack)
	var wg sync.WaitGroup
	for range 3 {
		wg.Go(func() {
			s := f.compactor(f.Records, f.Objects)
			for range 5 {
				f.scheduleCleaner("table")
				if _, err := s.Run(t.Context()); err != nil {
					t.Error(err)
				}
				f.advanceBetweenRequests(3 * time.Minute)
			}
		})
	}
	wg.Go(func() { f.sendUpdates("table", 50, 20) })
	wg.Go(func() {
		for range 5 {
			keys := make(map[string]bool)
			for _, m := range f.readWith(f.NewProcess(), "table") {
				keys[m.key] = true
			}
			if len(keys) != 50 {
				t.Errorf("a reader found %d keys, want 50", len(keys))
			}
		}
	})
	wg.Wait()
	for range 3 {
		f.Advance(24 * time.Hour)
		f.scheduleCleaner("table")
		f.collectAll()
		f.sweep()
	}
	f.wantLastRound("table", 50, 20)
	f.run()
	f.Audit()
}

// Replaced messages do not count as dropped by retention. Each object covers a short time span, so that retention can
// delete it.
func TestCleanerWorksWithRetention(t *testing.T) {
	f := newFixture(t)
	f.targetBytes = 1 << 20
	config := table(1)
	config.Retention.Age = 50 * time.Hour
	m := f.newTopic("table", config)
	for hour := range 30 {
		for range 40 {
			f.Send("table", produce.Message{Key: fmt.Appendf(nil, "hour %d", hour), Body: []byte("a body")})
		}
		f.Advance(time.Hour)
	}
	f.scheduleCleaner("table")
	f.run()
	if n := len(f.read("table")); n != 30 {
		t.Fatalf("%d messages are left, want 30", n)
	}
	f.Advance(2 * time.Hour)
	f.run()
	if n := f.countStored(); n < 8 || n > 40 {
		t.Errorf("the messages are in %d objects and payload records, want 8 to 40", n)
	}
	for range 10 {
		f.Advance(10 * time.Hour)
		f.run()
	}
	kept, err := f.Catalog.Retained(t.Context(), m)
	if err != nil || kept.Dropped[record.DropAge].Messages != 30 || kept.Dropped[record.DropExpired].Messages != 0 {
		t.Errorf("got counts %+v, %v; want 30 dropped by age and none by expiry", kept, err)
	}
	if n := f.countStored(); n != 0 {
		t.Errorf("%d objects and payloads are left, want 0", n)
	}
}

// The cleaner counts bytes before it drops them. If it stops in between they are counted twice, but the count never
// exceeds the total.
func TestDroppedBytesNeverExceedTotal(t *testing.T) {
	f := newFixture(t)
	config := table(1)
	config.Retention.Age = time.Hour
	seg := f.newTopic("table", config).Open[0].ID
	f.sendUpdates("table", 3, 2)
	f.Must(f.Records.Apply(t.Context(), record.Truncate{Segment: seg, Dropped: 9}))
	f.runForHours(2)
	head, _, err := meta.Fetch[*record.Head](t.Context(), f.Records, record.HeadKey(seg))
	if err != nil || head.Start != 6 || head.Check() != nil {
		t.Errorf("got head %+v, %v, %v; want a valid head that starts at 6", head, err, head.Check())
	}
}

func TestFilesOmitReplacedMessages(t *testing.T) {
	f := newFixture(t)
	config := table(1)
	config.Files = record.FilesParquet
	m := f.newTopic("table", config)
	f.sendUpdates("table", 20, 1)
	for k := range 10 { // every other key
		f.Send("table", produce.Message{Key: fmt.Appendf(nil, "k%d", 2*k), Body: []byte("new")})
	}
	f.Advance(time.Hour)
	f.run()
	want := f.readWithoutSlots("table")
	if len(want) != 20 {
		t.Fatalf("%d messages are left, want 20", len(want))
	}
	f.advancePastMidnight()
	f.run()
	f.wantMessages("files", f.readFiles(m), want)
}

// A tombstone stays until a subscription that was created during its grace period has finished it.
func TestTombstoneWaitsForNewSubscription(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("table", table(1))
	f.sendUpdates("table", 1, 3)
	f.Send("table", produce.Message{Key: []byte("k0")})
	left := func(want int) {
		t.Helper()
		f.scheduleCleaner("table")
		f.run()
		if got := f.read("table"); len(got) != want {
			t.Fatalf("%d messages are left, want %d: %+v", len(got), want, got)
		}
	}
	f.Advance(time.Hour)
	left(1)
	f.Subscribe("table", "late", topics.SubscriptionConfig{})
	f.Advance(30 * time.Hour)
	left(1)
	got, err := f.Consume.Claim(t.Context(), consume.ClaimRequest{Topic: "table", Subscription: "late"})
	if err != nil || len(got.Deliveries) != 1 {
		t.Fatalf("claimed %+v, %v; want 1 delivery", got, err)
	}
	d := got.Deliveries[0]
	receipts := []queue.Receipt{{Segment: d.Segment, Claim: d.Claim, Lo: d.Offset, Hi: d.Offset + 1}}
	errs, err := f.Consume.Ack(t.Context(), "table", "late", receipts)
	f.Must(errors.Join(append(errs, err)...))
	f.Advance(30 * time.Hour)
	left(0)
}

// The last message of a segment may be replaced by one in its successor. The messages before it still count as waiting.
func TestBacklogCountsMessagesBeforeReplacedOne(t *testing.T) {
	f := newFixture(t)
	m := f.newTopic("table", table(1))
	f.sendUpdates("table", 2, 1)
	f.Must(f.Scale.Split(t.Context(), scale.SplitRequest{Topic: "table", Segment: m.Open[0].ID}))
	last := f.read("table")[queue.MessageID{Segment: m.Open[0].ID, Offset: 1}]
	f.Send("table", produce.Message{Key: []byte(last.key), Body: []byte("new")})
	f.Advance(time.Hour)
	f.scheduleCleaner("table")
	f.run()
	if n := len(f.read("table")); n != 2 {
		t.Fatalf("%d messages are left, want 2", n)
	}
	sub, _, err := f.Topics.CreateSubscription(t.Context(), "table", "late", topics.SubscriptionConfig{}, topics.Start{})
	f.Must(err)
	if b, err := f.Backlog.Backlog(t.Context(), m, sub, m.Segments[0], 0); err != nil || b.Oldest == 0 {
		t.Errorf("got backlog %+v, %v; want a waiting message", b, err)
	}
}

// oneStep is a context whose deadline is near as soon as the compactor has put an object, however fast it runs.
type oneStep struct {
	context.Context
	use *meter.Meter
}

func (c oneStep) Deadline() (time.Time, bool) {
	if c.use.Snapshot().Ops("put object") > 0 {
		return time.Now().Add(compact.StepTime), true
	}
	return time.Now().Add(time.Hour), true
}

// A compactor that runs out of time after every step still completes the pass.
func TestCleanerResumesAcrossRuns(t *testing.T) {
	f := newFixture(t)
	f.targetBytes = 500
	f.CreateTopic("table", table(3))
	f.sendUpdates("table", 40, 60)
	f.Advance(queue.CompactAge + time.Minute)
	f.scheduleCleaner("table")
	runs := 0
	for ; len(f.read("table")) > 40; runs++ {
		use := meter.New()
		f.Must(f.compactor(f.Records, use.Blob(f.Objects)).Run(oneStep{t.Context(), use}))
		if runs > 2000 {
			t.Fatal("the pass does not complete")
		}
		f.Advance(3 * time.Minute)
	}
	if runs < 2 {
		t.Errorf("%d runs were enough: the test shows nothing", runs)
	}
	f.wantLastRound("table", 40, 60)
	f.collectAll()
	f.Audit()
}

// A compactor fails at each of its store calls, and another one finishes.
func TestCleanerSurvivesFaults_Slow(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := newFixture(t)
		f.targetBytes = 200
		f.CreateTopic("table", table(2))
		f.sendUpdates("table", 10, 20)
		f.Advance(queue.CompactAge + time.Minute)
		f.scheduleCleaner("table")
		_, _ = f.compactor(fault.Meta(f.Records, plan), fault.Blob(f.Objects, plan)).Run(t.Context())
		plan.Heal()
		newest := 0
		for _, m := range f.read("table") {
			if m.body == m.key[1:]+"/19" {
				newest++
			}
		}
		if newest != 10 {
			t.Fatalf("%d of 10 keys have their newest message", newest)
		}
		f.Advance(3 * time.Minute)
		f.collectAll()
		f.scheduleCleaner("table")
		f.collectAll()
		f.wantLastRound("table", 10, 20)
		f.Advance(7 * time.Hour)
		f.sweep()
		f.collectAll()
		f.Audit()
	}, append(fault.DefaultFaults(), fault.Repeat)...)
}

// Here the kept message stays in its own object, so no ref points into the new one.
func TestCleanerSurvivesFaultsWithoutMovingBytes(t *testing.T) {
	checkCleanerWithoutMovingBytes(t, fault.None)
}

func TestCleanerSurvivesAnInterruptedRecovery_Slow(t *testing.T) {
	checkCleanerWithoutMovingBytes(t, fault.CrashAfter)
}

func checkCleanerWithoutMovingBytes(t *testing.T, recoveryFaults ...fault.Fault) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := newFixture(t)
		f.CreateTopic("table", table(1))
		f.Send("table", produce.Message{Key: []byte("k"), Body: []byte("old")})
		f.Send("table", produce.Message{Key: []byte("k"), Body: make([]byte, 100_000)})
		f.Advance(queue.CompactAge + time.Minute)
		f.scheduleCleaner("table")
		_, _ = f.compactor(fault.Meta(f.Records, plan), fault.Blob(f.Objects, plan)).Run(t.Context())
		plan.Heal()
		f.Advance(3 * time.Minute)
		f.recoverAll(plan, recoveryFaults...)
		f.scheduleCleaner("table")
		f.collectAll()
		if n := len(f.read("table")); n != 1 {
			t.Errorf("%d messages are left, want 1", n)
		}
		f.Audit()
	}, fault.DefaultFaults()...)
}

// Checking an unchanged topic only reads its records and schedules the next check for a day later. Other topics pay
// nothing.
func TestCleanerStoreCallsWhenIdle(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("table", table(1))
	f.sendUpdates("table", 10, 40)
	f.Advance(time.Hour)
	f.scheduleCleaner("table")
	f.run()
	f.Advance(100 * time.Hour)
	f.collectAll()
	f.Advance(25 * time.Hour)
	m := meter.New()
	f.Must(f.compactor(m.Meta(f.Records), m.Blob(f.Objects)).Run(t.Context()))
	if got := m.Snapshot(); got.Total().Calls > 20 || got.Ops("get object") > 0 || got.Ops("put object") > 0 {
		t.Errorf("a check must cost at most 20 calls and no object access, got\n%s", got)
	} else {
		t.Logf("a check costs\n%s", got)
	}
	f.Advance(20 * time.Hour)
	m = meter.New()
	f.Must(f.compactor(m.Meta(f.Records), m.Blob(f.Objects)).Run(t.Context()))
	if got := m.Snapshot(); got.Total().Calls != 1 {
		t.Errorf("a run within a day must cost one call, got\n%s", got)
	}
}
