package compact_test

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// sendRolled sends n messages, each in a page of its own, and cancels the merges that the rolls request.
func (f *fixture) sendRolled(topic string, n, size int) {
	f.T.Helper()
	for range n {
		f.Send(topic, sized(1, size)...)
		f.rollAll(topic)
	}
	f.cancelMerges()
}

func (f *fixture) cancelMerges() {
	f.T.Helper()
	for _, item := range f.QueryAll(record.WorkPK(0)) {
		if item.Record.Kind() == meta.KindWork {
			f.Must(f.Records.Apply(f.T.Context(), meta.Delete{Key: item.Record.Key(), Kind: meta.KindWork}))
		}
	}
}

func (f *fixture) scheduleRetention(topic string) {
	f.T.Helper()
	f.PutRecord(&record.RetentionWork{Due: f.Millis(), Topic: f.Topic(topic).ID()})
}

// wantCounts checks what a topic keeps, what it has dropped for each reason, and how much of that "sub" had not read.
func (f *fixture) wantCounts(topic, want string) {
	f.T.Helper()
	st, retained := f.Status(topic), f.retained(topic)
	got := fmt.Sprintf("%d kept (%d B), ", st.Messages, st.Bytes)
	for _, reason := range slices.Sorted(maps.Keys(retained.Dropped)) {
		got += fmt.Sprintf("%d %s (%d B), ", retained.Dropped[reason].Messages, reason, retained.Dropped[reason].Bytes)
	}
	got += fmt.Sprint(retained.Unread["sub"], " unread")
	if readable := len(f.read(topic)); got != want || uint64(readable) != st.Messages {
		f.T.Errorf("%s has %d readable messages and counts %q, want %q", topic, readable, got, want)
	}
}

// ownedRuns returns the bodies that the refs in all heads and pages keep in storage.
func (f *fixture) ownedRuns() (runs []record.Run) {
	for _, item := range f.Records.All() {
		if kind := item.Record.Kind(); kind == meta.KindHead || kind == meta.KindPage {
			runs = append(runs, record.RunsIn(item.Record)...)
		}
	}
	return runs
}

func (f *fixture) wantRefs(want int) {
	f.T.Helper()
	if got := len(f.ownedRuns()); got != want {
		f.T.Errorf("%d refs have bodies, want %d", got, want)
	}
}

// wantDropAfter checks that a pass over "one" drops a message after exactly this long. The clock must not tick.
func (f *fixture) wantDropAfter(wait time.Duration, reason record.DropReason) {
	f.T.Helper()
	for want, step := range []time.Duration{wait - time.Millisecond, time.Millisecond} {
		f.Advance(step)
		f.scheduleRetention("one")
		f.run()
		if got := f.retained("one").Dropped; got[reason].Messages != uint64(want) {
			f.T.Errorf("after another %v: dropped %+v, want %d as %s", step, got, want, reason)
		}
	}
}

func TestDropIsCountedUnderTheFirstLimitThatApplies(t *testing.T) {
	const withSlack = time.Hour + queue.ClockSlack
	for name, tc := range map[string]struct {
		limits    topics.Retention
		ttl, wait time.Duration
		reason    record.DropReason
	}{
		"age":                {topics.Retention{Age: time.Hour}, day, withSlack, record.DropAge},
		"TTL":                {topics.Retention{Age: day}, time.Hour, withSlack, record.DropExpired},
		"TTL equal to age":   {topics.Retention{Age: time.Hour}, time.Hour, withSlack, record.DropExpired},
		"TTL without an age": {topics.Retention{Consumed: day}, time.Hour, withSlack, record.DropExpired},
		"consumed":           {topics.Retention{Age: day, Consumed: time.Hour}, 0, time.Hour, record.DropConsumed},
	} {
		t.Run(name, func(t *testing.T) {
			f := newConcurrentFixture(t)
			f.CreateTopic("one", withRetention(tc.limits))
			f.Subscribe("one", "sub", topics.SubscriptionConfig{})
			f.Send("one", produce.Message{Body: []byte("x"), TTL: tc.ttl})
			f.consumeUpTo("one", "sub", 1)
			f.wantDropAfter(tc.wait, tc.reason)
		})
	}
}

func TestOnDropGetsOnlyNewDrops(t *testing.T) {
	f := newFixture(t)
	dueByAge(f)
	f.Subscribe("one", "idle", topics.SubscriptionConfig{})
	var got []string
	s := f.compactor(f.Records, f.Objects)
	s.OnDrop = func(by map[record.DropReason]record.Dropped, unread uint64) {
		got = append(got, fmt.Sprintf("%d (%d B), %d unread", by[record.DropAge].Messages, by[record.DropAge].Bytes, unread))
	}
	f.Must(f.collectWith(s))
	if want := []string{"3 (18010 B), 5 unread", "1 (7 B), 2 unread"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestReportCountsFreedPagesAndObjects(t *testing.T) {
	for name, work := range map[string]dueWork{"below the start": dueByAge, "behind a fork": dueBehindFork} {
		f := newFixture(t)
		work(f)
		dropped := f.run()
		f.Advance(queue.GracePeriod + time.Minute)
		if collected := f.run(); dropped.Pages != 2 || collected.Deleted != 2 {
			t.Errorf("%s: got %+v and then %+v, want 2 pages and their objects", name, dropped, collected)
		}
	}
}

func TestChangeDuringAPassPreventsItsDrop(t *testing.T) {
	for name, tc := range map[string]struct {
		change func(*fixture)
		reader string
	}{
		"seek":             {func(f *fixture) { f.Must(f.Topics.Seek(f.T.Context(), "one", "sub", topics.Start{})) }, "one"},
		"new subscription": {func(f *fixture) { f.Subscribe("one", "new", topics.SubscriptionConfig{}) }, "one"},
		"fork":             {func(f *fixture) { f.forkTopic("one", "fork") }, "fork"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			dueByConsumption(f)
			store := &stallingStore{Store: f.Records, match: record.Truncate{}.Name(), meanwhile: func() { tc.change(f) }}
			f.Must(f.compactor(store, f.Objects).Run(t.Context()))
			f.runForHours(1)
			f.wantCounts(tc.reader, "3 kept (30 B), 0 unread")
		})
	}
}
