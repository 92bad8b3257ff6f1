package compact_test

import (
	"fmt"
	"maps"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// withRetention returns a topic config with a retention.
func withRetention(r topics.Retention) topics.Config { return topics.Config{Retention: r} }

// runForHours runs the compactor every ten minutes for n hours.
func (f *fixture) runForHours(n int) {
	f.T.Helper()
	for range 6 * n {
		f.Advance(10 * time.Minute)
		f.run()
	}
}

func (f *fixture) retained(topic string) *record.Retained {
	f.T.Helper()
	m := f.Topic(topic)
	kept, err := f.Catalog.Retained(f.T.Context(), m)
	f.Must(err)
	return kept
}

// consumeUpTo claims and acks up to n messages, and returns their number.
func (f *fixture) consumeUpTo(topic, name string, n int) (done int) {
	f.T.Helper()
	for done < n {
		got, err := f.Consume.Claim(f.T.Context(), consume.ClaimRequest{Topic: topic, Subscription: name, MaxMessages: n - done})
		f.Must(err)
		if len(got.Deliveries) == 0 {
			return done
		}
		var receipts []queue.Receipt
		for _, d := range got.Deliveries {
			receipts = append(receipts, queue.Receipt{
				Segment: d.Segment, Claim: d.Claim, Lo: d.Offset, Hi: d.Offset + queue.Offset(d.Count),
			})
			done += d.Count
		}
		errs, err := f.Consume.Ack(f.T.Context(), topic, name, receipts)
		for _, err := range append(errs, err) {
			if err != nil {
				f.T.Fatal(err)
			}
		}
	}
	return done
}

// Messages are dropped with their bytes when they are too old, whether or not they were read, and they are counted.
func TestRetentionDropsByAge(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("one", withRetention(topics.Retention{Age: 24 * time.Hour}))
	f.Subscribe("one", "slow", topics.SubscriptionConfig{})
	f.fill("one", 300, 0)
	old := len(f.read("one"))
	f.consumeUpTo("one", "slow", 10)
	f.Advance(12 * time.Hour)
	f.fill("one", 50, 1000)
	all := f.read("one")
	f.runForHours(11)
	f.wantMessages("before the first is too old", f.read("one"), all)
	f.runForHours(4)
	left := f.read("one")
	if len(left) != len(all)-old {
		t.Errorf("%d messages are left, want %d", len(left), len(all)-old)
	}
	kept := f.retained("one")
	if n := kept.Dropped[record.DropAge]; n.Messages != uint64(old) || n.Bytes == 0 || n.Last == 0 || len(kept.Dropped) != 1 {
		t.Errorf("dropped %+v, want %d messages by age", kept, old)
	}
	if want := uint64(old - 10); kept.Unread["slow"] != want {
		t.Errorf("unread %v, want %d", kept.Unread, want)
	}
	f.runForHours(24)
	left = f.read("one")
	if len(left) != 0 {
		t.Errorf("%d messages are left of an idle topic", len(left))
	}
	f.Records.Sweep(f.Millis())
	if n := f.countStored(); n != 0 {
		t.Errorf("%d objects and payload records are left, want 0", n)
	}
	f.Audit()
}

// Dropped bytes are kept for the grace period, because a URL may have been handed out just before.
func TestRetentionKeepsBytesForGracePeriod(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("one", withRetention(topics.Retention{Consumed: time.Hour}))
	f.Subscribe("one", "sub", topics.SubscriptionConfig{})
	for range 2 * queue.RollRefs {
		f.Send("one", produce.Message{Body: make([]byte, 10_000)})
	}
	f.consumeUpTo("one", "sub", 1000)
	for f.runForHours(1); len(f.retained("one").Dropped) == 0; {
		f.Advance(time.Minute)
		f.run()
	}
	if got := f.run(); got.Deleted != 0 || len(f.ObjectKeys()) != 2*queue.RollRefs {
		t.Errorf("right after the drop %d objects are left, want all; report %+v", len(f.ObjectKeys()), got)
	}
	f.runForHours(2)
	if n := len(f.ObjectKeys()); n != 0 {
		t.Errorf("%d objects are left, want 0", n)
	}
}

func TestRetentionDropsOldestOverSizeLimit(t *testing.T) {
	f := newFixture(t)
	cfg := withRetention(topics.Retention{Bytes: 1_000_000})
	cfg.MinSegments = 3
	f.CreateTopic("one", cfg)
	for i := range 300 {
		f.Send("one", produce.Message{Key: fmt.Appendf(nil, "k%d", i), Body: make([]byte, 10_000)})
		f.Advance(time.Second)
	}
	f.runForHours(2)
	st, err := f.Topics.Status(t.Context(), "one")
	if err != nil || st.Bytes != 1_000_000 || st.Messages != 100 {
		t.Errorf("%d messages of %d bytes are left, %v; want 100 messages of 1 MB", st.Messages, st.Bytes, err)
	}
	for id, m := range f.read("one") {
		if m.created < f.Millis()-queue.Millis((2*time.Hour+102*time.Second)/time.Millisecond) {
			t.Errorf("message %v, created at %v, is left; want only the newest 100", id, m.created)
		}
	}
	f.Audit()
}

// Expired messages that a merge has deleted must not take up a part of the size limit forever.
func TestRetentionSubtractsExpiredBytesAfterMerge(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("one", withRetention(topics.Retention{Bytes: 1_000_000}))
	body := make([]byte, 10_000)
	for range 40 {
		f.Send("one", produce.Message{Body: body})
		f.Send("one", produce.Message{Body: body, TTL: time.Minute})
	}
	f.Advance(queue.CompactAge + time.Minute)
	f.scheduleMerge("one")
	if merged := f.run(); merged.Refs == 0 {
		t.Fatal("nothing was merged")
	}
	for range 100 {
		f.Send("one", produce.Message{Body: body})
	}
	f.runForHours(2)
	st, err := f.Topics.Status(t.Context(), "one")
	f.Must(err)
	if left := len(f.read("one")); left != 100 || st.Bytes != 1_000_000 {
		t.Errorf("%d messages of %d bytes are left, want 100 messages of 1 MB", left, st.Bytes)
	}
	f.Audit()
}

func TestRetentionKeepsEndOfOversizedRequest(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("one", withRetention(topics.Retention{Bytes: 1_000_000}))
	call := make([]produce.Message, 300)
	for i := range call {
		call[i] = produce.Message{Key: []byte("k"), Body: make([]byte, 10_000)}
	}
	for range 2 {
		f.Send("one", call...)
		f.runForHours(2)
		if st, err := f.Topics.Status(t.Context(), "one"); err != nil || st.Bytes != 1_000_000 || st.Messages != 100 ||
			len(f.read("one")) != 100 {
			t.Errorf("%d messages of %d bytes are left, %v; want 100 messages of 1 MB", st.Messages, st.Bytes, err)
		}
	}
	f.Audit()
}

func TestRetentionDropsWhatAllHaveConsumed(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("one", withRetention(topics.Retention{Consumed: time.Hour}))
	f.fill("one", 100, 0)
	all := f.read("one")
	f.runForHours(26)
	f.wantMessages("without subscriptions", f.read("one"), all)
	f.Subscribe("one", "fast", topics.SubscriptionConfig{})
	f.Subscribe("one", "slow", topics.SubscriptionConfig{})
	f.consumeUpTo("one", "fast", len(all))
	f.runForHours(26)
	f.wantMessages("while one has not finished any", f.read("one"), all)
	f.consumeUpTo("one", "slow", 100)
	f.runForHours(26)
	left := f.read("one")
	if n := len(all) - len(left); n > 100 || n < 90 {
		t.Errorf("%d of 100 consumed messages were dropped, want 90 to 100", n)
	}
	rest := f.consumeUpTo("one", "slow", len(all))
	if rest != len(all)-100 {
		t.Errorf("the slow one got %d messages more, want %d", rest, len(all)-100)
	}
	f.runForHours(26)
	if left := f.read("one"); len(left) != 0 {
		t.Errorf("%d messages are left, want 0", len(left))
	}
	if kept := f.retained("one"); kept.Dropped[record.DropConsumed].Messages != uint64(len(all)) || len(kept.Unread) != 0 {
		t.Errorf("got counts %+v, want all dropped as consumed and none unread", kept)
	}
	f.Audit()
}

// No message is dropped as consumed while a subscription has it in flight, waiting for a retry, in a leaf of its
// cursor, or skipped.
func TestRetentionKeepsUnfinishedMessages(t *testing.T) {
	for _, ordering := range []record.Ordering{record.OrderingNone, record.OrderingKey} {
		t.Run(string(ordering), func(t *testing.T) {
			f := newFixture(t)
			f.CreateTopic("one", withRetention(topics.Retention{Consumed: time.Minute}))
			cfg := topics.SubscriptionConfig{Ordering: ordering, MaxInFlight: 10_000, VisibilityTimeout: time.Hour}
			f.Subscribe("one", "sub", cfg)
			for i := range 400 {
				f.Send("one", produce.Message{Key: fmt.Appendf(nil, "k%d", i), Body: []byte("x")})
			}
			all, done, first := f.read("one"), make(map[queue.MessageID]bool), queue.MaxOffset
			for i := 0; i < 400; {
				got, err := f.Consume.Claim(t.Context(), consume.ClaimRequest{Topic: "one", Subscription: "sub", MaxMessages: 1})
				if err != nil || len(got.Deliveries) != 1 {
					t.Fatalf("claim %d: %+v, %v", i, got, err)
				}
				d := got.Deliveries[0]
				one := []queue.Receipt{{Segment: d.Segment, Claim: d.Claim, Lo: d.Offset, Hi: d.Offset + 1}}
				i++
				switch {
				case i > 50 && i%7 == 0:
					_, err = f.Consume.Release(t.Context(), "one", "sub", one, consume.ReleaseOptions{Delay: 5 * time.Hour, HasDelay: true})
					first = min(first, d.Offset)
				case i > 50 && i%11 == 0:
					first = min(first, d.Offset) // stays in flight
				default:
					_, err = f.Consume.Ack(t.Context(), "one", "sub", one)
					done[queue.MessageID{Segment: d.Segment, Offset: d.Offset}] = true
				}
				if err != nil {
					t.Fatal(err)
				}
			}
			f.Advance(queue.CompactAge)
			for range 30 {
				f.Advance(time.Minute)
				f.run()
			}
			left := f.read("one")
			for id := range all {
				if _, there := left[id]; !there && (!done[id] || id.Offset >= first) {
					t.Errorf("message %d is gone; the first unfinished one is %d", id.Offset, first)
				}
			}
			if len(left) == len(all) {
				t.Error("no message was dropped")
			}
		})
	}
}

// A retention pass that fails at any store call is completed by the next one. The right messages are dropped, and each
// is counted once.
func TestRetentionSurvivesFaults_Slow(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := newFixture(t)
		cfg := withRetention(topics.Retention{Age: time.Hour})
		cfg.MinSegments = 2
		f.CreateTopic("one", cfg)
		f.Subscribe("one", "slow", topics.SubscriptionConfig{})
		f.fill("one", 130, 0)
		old := f.read("one")
		f.Advance(50 * time.Minute)
		f.fill("one", 3, 1000)
		want := f.read("one")
		maps.DeleteFunc(want, func(id queue.MessageID, _ readMessage) bool { _, is := old[id]; return is })
		f.Advance(20 * time.Minute)
		_, _ = f.compactor(fault.Meta(f.Records, plan), fault.Blob(f.Objects, plan)).Run(t.Context())
		plan.Heal()
		f.read("one") // no reader sees an error
		f.takeOver(plan)
		f.wantMessages("after the next retention pass", f.read("one"), want)
		kept := f.retained("one")
		if n := kept.Dropped[record.DropAge]; n.Messages != uint64(len(old)) || kept.Unread["slow"] != uint64(len(old)) {
			t.Errorf("dropped %+v, want %d messages", kept, len(old))
		}
		f.Advance(3 * time.Hour)
		f.collectAll()
		f.Records.Sweep(f.Millis())
		if n := f.countStored(); n != 0 {
			t.Errorf("%d objects and payload records are left, want 0", n)
		}
		f.Audit()
	}, append(fault.DefaultFaults(), fault.Repeat)...)
}

// A run in which no topic is due costs one query, however many topics there are. A pass that drops nothing costs a few
// reads and a transaction.
func TestRetentionStoreCalls(t *testing.T) {
	f := newFixture(t)
	for i := range 20 {
		f.CreateTopic(fmt.Sprintf("t%d", i), withRetention(topics.Retention{Age: 24 * time.Hour}))
	}
	f.Send("t0", produce.Message{Body: []byte("x")})
	m := meter.New()
	s := f.compactor(m.Meta(f.Records), f.Objects)
	calls := func() (n int64, of meter.Snapshot) {
		before := m.Snapshot()
		f.Must(s.Run(t.Context()))
		of = m.Snapshot().Sub(before)
		return of.Calls(), of
	}
	if n, of := calls(); n != 1 {
		t.Errorf("an idle run made %d calls, want 1:\n%s", n, of)
	}
	f.Advance(25*time.Hour + 2*time.Minute)
	// Each topic costs reads of the topic, its counts and its heads, and a transaction. Dropping adds a query of the
	// pages, the lease, a transaction to raise the start, the pages again, a transaction to delete, and the release.
	if n, of := calls(); n > 1+20*4+8 {
		t.Errorf("20 passes, one of which drops a message, made %d calls, want at most 89:\n%s", n, of)
	}
	if n, of := calls(); n != 1 {
		t.Errorf("the next run made %d calls, want 1:\n%s", n, of)
	}
}

// compactorEvery is how often the compactor runs in AWS.
const compactorEvery = 5 * time.Minute

// runFor runs a new leader and the compactor for a duration, both on the compactor's schedule.
func (f *fixture) runFor(during time.Duration) {
	f.T.Helper()
	lead := f.leaderOf(f.compactor(f.Records, f.Objects))
	for range during / compactorEvery {
		f.Advance(compactorEvery)
		lead()
		f.run()
	}
}

// Messages are dropped minutes after all subscriptions have finished them, whether the topic is new, was empty for a
// long time, or has held them for a long time.
func TestRetentionDropsConsumedWithinMinutes(t *testing.T) {
	for name, tc := range map[string]struct{ idle, unread time.Duration }{
		"new": {}, "after days without messages": {idle: 100 * time.Hour}, "read late": {unread: 30 * time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.CreateTopic("one", withRetention(topics.Retention{Consumed: time.Minute}))
			f.Subscribe("one", "sub", topics.SubscriptionConfig{})
			for round := range uint64(2) {
				f.runFor(tc.idle)
				for range 5 { // too few for a page
					f.Send("one", produce.Message{Body: []byte("x")}, produce.Message{Body: []byte("y")})
				}
				f.runFor(tc.unread)
				f.consumeUpTo("one", "sub", 10)
				f.runFor(2 * compactorEvery)
				if st, err := f.Topics.Status(t.Context(), "one"); err != nil || st.Messages != 0 {
					t.Errorf("round %d: %d messages are left, %v; want 0", round, st.Messages, err)
				}
			}
			f.collectAll()
			f.Audit()
		})
	}
}

// A topic that exceeds its size limit is noticed within minutes, even if no single segment exceeds it.
func TestRetentionAppliesSizeLimitWithinMinutes(t *testing.T) {
	f := newFixture(t)
	cfg := withRetention(topics.Retention{Bytes: 1_000_000})
	cfg.MinSegments = 4
	f.CreateTopic("one", cfg)
	for range 2 {
		f.runFor(30 * time.Hour)
		for i := range 12 {
			f.Send("one", produce.Message{Key: fmt.Appendf(nil, "k%d", i), Body: make([]byte, 100_000)})
		}
		f.runFor(2 * compactorEvery)
		if st, err := f.Topics.Status(t.Context(), "one"); err != nil || st.Bytes != 1_000_000 {
			t.Errorf("%d bytes are left, %v; want 1 MB", st.Bytes, err)
		}
	}
}

// This bounds what a year of retention passes costs for an idle topic. No message costs its producer an extra
// store call.
func TestRetentionYearlyCost_Slow(t *testing.T) {
	const days = 20
	for name, tc := range map[string]struct {
		retention topics.Retention
		messages  int
		limit     float64
	}{
		"empty, consumed":  {topics.Retention{Consumed: time.Minute}, 0, 0.003},
		"empty, bytes":     {topics.Retention{Bytes: 1_000_000}, 0, 0.003},
		"empty, age":       {topics.Retention{Age: time.Hour}, 0, 0.003},
		"unread, a minute": {topics.Retention{Consumed: time.Minute}, 10, 0.003},
		"unread, a day":    {topics.Retention{Consumed: 24 * time.Hour}, 10, 0.003},
		"not full":         {topics.Retention{Bytes: 1_000_000}, 10, 0.003},
		"unread, age":      {topics.Retention{Age: 365 * 24 * time.Hour}, 10, 0.001},
	} {
		t.Run(name, func(t *testing.T) {
			f, empty := newFixture(t), newFixture(t)
			f.paidCalls, empty.paidCalls = true, true // as in every deployment that pays these prices
			f.CreateTopic("one", withRetention(tc.retention))
			f.Subscribe("one", "sub", topics.SubscriptionConfig{})
			produced, compaction := meter.New(), meter.New()
			f.Restart(testsys.WithMeta(produced.Meta(f.Records)))
			for range tc.messages {
				f.Send("one", produce.Message{Body: []byte("x")})
				f.Advance(time.Minute)
			}
			if n := produced.Snapshot().Ops("put retention work"); n != 0 {
				t.Errorf("the producer requested %d passes", n)
			}
			f.runFor(3 * 24 * time.Hour) // until the intervals are long
			idle := meter.New()
			s, none := f.compactor(compaction.Meta(f.Records), f.Objects), empty.compactor(idle.Meta(empty.Records), f.Objects)
			for range days * 24 * time.Hour / compactorEvery {
				f.Advance(compactorEvery)
				f.Must(s.Run(t.Context()))
				f.Must(none.Run(t.Context()))
			}
			prices := meter.USEast1()
			year := (compaction.Snapshot().Cost(prices).Total - idle.Snapshot().Cost(prices).Total) * 365 / days
			t.Logf("$%.4f a year", year)
			if year > tc.limit {
				t.Errorf("the yearly cost exceeds $%.4f:\n%s", tc.limit, compaction.Snapshot())
			}
		})
	}
}

// Where requests are free, the first message of a topic that has long been empty is erased on time.
func TestRetentionDropsAgedPromptlyWhereRequestsAreFree(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("one", withRetention(topics.Retention{Age: time.Hour}))
	f.runFor(32 * time.Hour) // where requests are paid, the next pass is now almost a day away
	f.Send("one", produce.Message{Body: []byte("x")})
	f.runFor(time.Hour + 20*time.Minute + compactorEvery)
	if st, err := f.Topics.Status(t.Context(), "one"); err != nil || st.Messages != 0 {
		t.Errorf("%d messages are left, %v; want 0", st.Messages, err)
	}
}
