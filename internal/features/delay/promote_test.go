package delay

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/lease"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

func TestPromoteMovesOnlyDueMessages(t *testing.T) {
	for _, c := range []struct {
		name string
		put  []entrySpec
		pass time.Duration
		// want has the bodies that are promoted, and left those that still wait. next is in seconds from the start.
		want, left []string
		next       int
	}{
		{name: "nothing"},
		{name: "not yet", put: []entrySpec{{visible: 60, name: "a"}}, pass: 59 * time.Second, left: []string{"a-0"}, next: 60},
		{name: "at the instant", put: []entrySpec{{visible: 60, name: "a"}}, pass: 60 * time.Second, want: []string{"a-0"}},
		{
			name: "a delayed one beside a due one", pass: 60 * time.Second,
			put:  []entrySpec{{visible: 61, name: "b"}, {visible: 60, name: "a"}},
			want: []string{"a-0"}, left: []string{"b-0"}, next: 61,
		},
		{
			name: "a whole page that waits", pass: time.Second,
			put: []entrySpec{
				{visible: 60, name: "a"},
				{visible: 60, name: "b"},
				{visible: 60, name: "c"},
				{visible: 60, name: "d"},
				{visible: 60, name: "e"},
				{visible: 61, name: "f"},
			},
			left: []string{"a-0", "b-0", "c-0", "d-0", "e-0", "f-0"}, next: 60,
		},
		{
			name: "expired before visible", pass: 60 * time.Second,
			put:  []entrySpec{{visible: 60, expires: 30, name: "a"}, {visible: 60, expires: 61, name: "b"}},
			want: []string{"b-0"},
		},
		{
			name: "expires when it becomes visible", pass: 60 * time.Second,
			put: []entrySpec{{visible: 60, expires: 60, name: "a"}},
		},
		{
			name: "expired, but not due", pass: 59 * time.Second,
			put:  []entrySpec{{visible: 60, expires: 30, name: "a"}},
			left: []string{"a-0"}, next: 60,
		},
		{
			name: "groups", pass: 60 * time.Second,
			put:  []entrySpec{{visible: 60, slots: spread(5), name: "a"}, {visible: 59, slots: spread(2), name: "b", noSizes: true}},
			want: []string{"a-0", "a-1", "a-2", "a-3", "a-4", "b-0", "b-1"},
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := newFixture(t, delayedTopic(3))
			start := f.stores.Millis()
			at := func(seconds queue.Millis) queue.Millis {
				if seconds == 0 {
					return 0
				}
				return start.Add(time.Duration(seconds) * time.Second)
			}
			for _, g := range c.put {
				g.visible, g.expires = at(g.visible), at(g.expires)
				f.put(t, g)
			}
			f.stores.Advance(c.pass)
			n, next := f.promote(t)
			if n != len(c.want) || next != at(queue.Millis(c.next)) {
				t.Errorf("promoted %d, next %v; want %d, %v", n, next, len(c.want), at(queue.Millis(c.next)))
			}
			if got := bodies(f.contents(t)); !slices.Equal(got, c.want) {
				t.Errorf("promoted %v, want %v", got, c.want)
			}
			if got := bodiesOf(f.waiting(t)); !slices.Equal(got, c.left) {
				t.Errorf("waiting %v, want %v", got, c.left)
			}
			if n, _ := f.promote(t); n != 0 {
				t.Errorf("a second promotion promoted %d, want 0", n)
			}
		})
	}
}

func TestPromoteKeepsTimesAndOrder(t *testing.T) {
	f := newFixture(t, delayedTopic(1))
	for i := range 10 {
		f.put(t, entrySpec{visible: f.in(60 - i), name: fmt.Sprintf("m%d", 60-i)})
	}
	f.stores.Advance(2 * time.Minute)
	f.promote(t)
	got := f.contents(t)
	if !slices.IsSortedFunc(got, func(a, b promotedMessage) int { return int(a.visible - b.visible) }) {
		t.Error("not promoted in order of visible time")
	}
	for _, m := range got {
		if want := fmt.Sprintf("m%d-0", m.visible.Sub(f.in(-120))/time.Second); m.body != want {
			t.Errorf("%s became visible at the time of %s", m.body, want)
		}
	}
}

func TestPromoteWakesWaiters(t *testing.T) {
	f := newFixture(t, delayedTopic(1))
	woken, leave := f.hub.Wait(f.open(t).ID())
	defer leave()
	f.put(t, entrySpec{visible: f.in(1), name: "a"})
	f.promote(t)
	select {
	case <-woken:
		t.Error("the long poll was woken although nothing was due")
	default:
	}
	f.stores.Advance(time.Second)
	f.promote(t)
	select {
	case <-woken:
	default:
		t.Error("the long poll was not woken")
	}
}

// An entry is promoted in parts if it spans more segments than one transaction can touch, or if its gaps yield more
// refs than a head accepts at once.
func TestPromoteInParts(t *testing.T) {
	for _, c := range []struct {
		name              string
		segments, count   int
		cancelEverySecond bool
	}{
		{"many segments", 250, 1000, false},
		{"many gaps", 1, 200, true},
		{"both", 120, 1000, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := newFixture(t, delayedTopic(c.segments))
			ids := f.put(t, entrySpec{visible: f.in(1), slots: spread(c.count), name: "a"})
			f.put(t, entrySpec{visible: f.in(1), slots: spread(3), name: "b"})
			want := c.count + 3
			if c.cancelEverySecond {
				for i := 0; i < len(ids); i += 2 {
					want--
				}
				f.modifyEntry(t, ids[0], func(d *record.Delayed) {
					for i := 0; i < len(ids); i += 2 {
						d.Removed = append(d.Removed, uint32(i))
					}
				})
			}
			f.stores.Advance(time.Second)
			if n, next := f.promote(t); n != want || next != 0 {
				t.Errorf("promoted %d of %d, next %v", n, want, next)
			}
			got := bodies(f.contents(t))
			if len(got) != want || len(slices.Compact(got)) != want {
				t.Errorf("%d messages, want %d", len(got), want)
			}
			if n := f.entries(t); n != 0 {
				t.Errorf("%d entries left", n)
			}
		})
	}
}

// modifyEntry changes an entry directly in the store.
func (f *fixture) modifyEntry(t teststore.TB, id queue.DelayedID, change func(*record.Delayed)) {
	t.Helper()
	d, _, err := record.FetchDelayed(t.Context(), f.stores.Records, f.open(t).ID(), id.Visible, id.Entry)
	if err != nil {
		t.Fatal(err)
	}
	c := *d
	change(&c)
	if _, err := f.stores.Records.Apply(t.Context(), meta.Put{Record: &c, Version: meta.NewVersion(f.IDs)}); err != nil {
		t.Fatal(err)
	}
}

func TestPromoteRollsFullTails(t *testing.T) {
	f := newFixture(t, delayedTopic(1))
	for i := range 150 {
		f.put(t, entrySpec{visible: f.in(1), name: fmt.Sprintf("m%d", i)})
	}
	f.stores.Advance(time.Second)
	if n, _ := f.promote(t); n != 150 {
		t.Errorf("promoted %d, want 150", n)
	}
	// Fill the tail, as if nobody had rolled it in time.
	seg := f.open(t).Open[0]
	h, _ := f.Log.Head(t.Context(), seg.ID)
	for i := len(h.Tail); i < queue.MaxTailRefs; i++ {
		f.appendDirectly(t, seg)
	}
	f.put(t, entrySpec{visible: f.in(1), name: "late"})
	f.stores.Advance(time.Second)
	if n, _ := f.promote(t); n != 1 {
		t.Errorf("promoted %d, want 1", n)
	}
	f.contents(t)
}

// appendDirectly appends the message "x" to a segment, without ever rolling it.
func (f *fixture) appendDirectly(t teststore.TB, seg *record.Segment) {
	t.Helper()
	ref := record.Ref{
		Kind: record.RefPayload, ID: f.IDs.Nonce(), Object: f.object(t, "x"), Len: 1, Count: 1, Bytes: 1, Slot: 1, Created: f.stores.Millis(),
	}
	op := record.Append{Segment: seg.ID, Epoch: seg.Epoch, Refs: []record.Ref{ref}, At: f.stores.Millis()}
	op.Buckets[0] = 1
	if _, err := f.stores.Records.Apply(t.Context(), op); err != nil {
		t.Fatal(err)
	}
}

func (f *fixture) object(t teststore.TB, data string) string {
	t.Helper()
	key, err := f.stores.Objects.Create(t.Context(), "uploads/", []byte(data))
	if err != nil {
		t.Fatal(err)
	}
	return key
}

// split replaces a segment by two.
func (f *fixture) split(t teststore.TB, seg *record.Segment) {
	t.Helper()
	clock := queue.Clock(f.stores.Now)
	leader := scale.New(scale.Deps{
		Meta: f.stores.Records, Catalog: f.Catalog, Lease: lease.New(f.stores.Records, f.IDs, clock), IDs: f.IDs, Clock: clock,
	})
	_, err := leader.Split(t.Context(), scale.SplitRequest{Topic: topicName, Segment: seg.ID})
	if err != nil && !queue.Is(err, queue.KindConflict) { // a split may lose a race
		t.Fatal(err)
	}
}

func TestPromoteFollowsASplit(t *testing.T) {
	f := newFixture(t, delayedTopic(2))
	m := f.open(t)
	f.put(t, entrySpec{visible: f.in(1), slots: spread(64), name: "a"})
	f.split(t, m.Open[0])
	f.stores.Advance(time.Second)
	n, _, err := f.Promote(t.Context(), m, f.stores.Millis(), all)
	if err != nil || n != 64 {
		t.Fatal(n, err)
	}
	if got := f.contents(t); len(got) != 64 {
		t.Errorf("got %d messages, want 64", len(got))
	}
}

func TestPromoteOfADeletedTopic(t *testing.T) {
	f := newFixture(t, delayedTopic(1))
	m := f.open(t)
	f.put(t, entrySpec{visible: f.in(1), name: "a"})
	f.stores.Advance(time.Second)
	if err := f.Topics.Delete(t.Context(), topicName); err != nil {
		t.Fatal(err)
	}
	_, _, err := f.Promote(t.Context(), m, f.stores.Millis(), all)
	teststore.WantCode(t, err, queue.CodeTopicNotFound)
	if _, _, err := f.Topics.Create(t.Context(), topicName, delayedTopic(1)); err != nil {
		t.Fatal(err)
	}
	_, _, err = f.Promote(t.Context(), m, f.stores.Millis(), all)
	teststore.WantCode(t, err, queue.CodeTopicNotFound)
	if got := f.contents(t); len(got) != 0 {
		t.Errorf("the new topic got the old one's messages: %v", got)
	}
}

// A damaged entry does not keep the others from being promoted.
func TestPromoteSkipsDamagedEntry(t *testing.T) {
	f := newFixture(t, delayedTopic(1))
	ids := f.put(t, entrySpec{visible: f.in(1), name: "a"})
	f.modifyEntry(t, ids[0], func(d *record.Delayed) { d.Slots = append(d.Slots, 9) })
	f.put(t, entrySpec{visible: f.in(2), name: "b"})
	f.stores.Advance(2 * time.Second)
	n, _, err := f.Promote(t.Context(), f.open(t), f.stores.Millis(), all)
	teststore.WantCode(t, err, queue.CodeCorrupt)
	if n != 1 {
		t.Errorf("promoted %d, want 1", n)
	}
}

func TestPromoteCost(t *testing.T) {
	calls := func(f *fixture, do func()) int64 { return f.stores.Count(do).Calls() }
	t.Run("normal topic", func(t *testing.T) {
		f := newFixture(t, topics.Config{})
		m := f.open(t)
		n := calls(f, func() {
			if n, next, err := f.Promote(t.Context(), m, f.stores.Millis(), all); n != 0 || next != 0 || err != nil {
				t.Error(n, next, err)
			}
			if _, _, err := f.Count(t.Context(), topicName, 10); err != nil {
				t.Error(err)
			}
			if _, _, err := f.List(t.Context(), topicName, ListOptions{Limit: 10}); err != nil {
				t.Error(err)
			}
		})
		if n != 0 {
			t.Errorf("got %d store calls, want 0", n)
		}
	})
	t.Run("nothing due", func(t *testing.T) {
		f := newFixture(t, delayedTopic(1))
		m := f.open(t)
		for range 100 {
			f.put(t, entrySpec{visible: f.in(60), name: "a"})
		}
		if n := calls(f, func() { _, _, _ = f.Promote(t.Context(), m, f.stores.Millis(), all) }); n != 1 {
			t.Errorf("got %d store calls, want 1", n)
		}
	})
	t.Run("much due", func(t *testing.T) {
		f := newFixture(t, delayedTopic(1))
		const n = 500
		f.backlog(t, n)
		before := f.stores.Meter.Snapshot()
		f.promote(t)
		// Deleting an entry costs 2 units. The rest is for the head and its pages.
		if units := f.stores.Meter.Snapshot().Sub(before).Total().WriteUnits; float64(units) > 2.25*n {
			t.Errorf("%d messages cost %d write units, want at most 2.25 each", n, units)
		}
	})
	t.Run("some due", func(t *testing.T) {
		f := newFixture(t, delayedTopic(8))
		m := f.open(t)
		for range 3 {
			f.put(t, entrySpec{visible: f.in(1), slots: spread(50), name: "a"})
		}
		f.stores.Advance(time.Second)
		// One query, and one transaction that takes the 3 entries to all 8 heads.
		if n := calls(f, func() { _, _, _ = f.Promote(t.Context(), m, f.stores.Millis(), all) }); n != 2 {
			t.Errorf("got %d store calls, want 2", n)
		}
	})
}

func TestLateEntryOfFormerlyDelayedTopicIsLeftToPeriodicScan(t *testing.T) {
	f := newFixture(t, delayedTopic(1))
	f.put(t, entrySpec{visible: f.in(60), name: "a"})
	stale := entrySpec{visible: f.in(60), name: "stale"}
	if _, err := f.Topics.Update(t.Context(), topicName, wire.TopicPatch{DefaultDelay: new(0.0)}); err != nil {
		t.Fatal(err)
	}
	f.stores.Advance(time.Minute)
	if n, _ := f.promote(t); n != 1 {
		t.Errorf("Promote promoted %d messages from before the update, want 1", n)
	}
	// A suspended producer with the old config puts an entry much later.
	f.stores.Advance(24 * time.Hour)
	f.put(t, stale)
	if n, _ := f.promote(t); n != 0 {
		t.Errorf("Promote promoted %d, want it to skip the topic", n)
	}
	n, _, err := f.PromoteAll(t.Context())
	if n != 1 || err != nil {
		t.Errorf("PromoteAll promoted %d, %v; want 1", n, err)
	}
}

func TestPromoteAllReportsNextDueTime(t *testing.T) {
	f := newFixture(t, delayedTopic(1))
	if _, _, err := f.Topics.Create(t.Context(), "normal", topics.Config{}); err != nil {
		t.Fatal(err)
	}
	if _, _, err := f.Topics.Create(t.Context(), "other", delayedTopic(1)); err != nil {
		t.Fatal(err)
	}
	f.put(t, entrySpec{visible: f.in(1), name: "a"})
	f.put(t, entrySpec{visible: f.in(9), name: "b"})
	f.stores.Advance(time.Second)
	n, next, err := f.PromoteAll(t.Context())
	if n != 1 || next != f.in(8) || err != nil {
		t.Errorf("promoted %d, next %v, %v; want 1, %v", n, next, err, f.in(8))
	}
}

// suspendingStore advances the clock by two hours after each query, as if the process had been suspended.
type suspendingStore struct {
	meta.Store
	stores *teststore.Stores
	drops  []*record.Garbage
}

func (s *suspendingStore) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	page, err := s.Store.Query(ctx, q)
	s.stores.Advance(2 * time.Hour)
	return page, err
}

func (s *suspendingStore) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	for _, op := range ops {
		if put, ok := op.(meta.Put); ok {
			if drop, ok := put.Record.(*record.Garbage); ok {
				s.drops = append(s.drops, drop)
			}
		}
	}
	return s.Store.Transact(ctx, ops)
}

// The bytes of an expired message are kept for the whole grace period after they are dropped, however long ago the
// promotion began.
func TestGracePeriodBeginsAtTheDrop(t *testing.T) {
	f := newFixture(t, delayedTopic(1))
	f.put(t, entrySpec{visible: f.in(60), expires: f.in(30), name: "expired"})
	f.stores.Advance(time.Minute)
	store := &suspendingStore{Store: f.stores.Records, stores: f.stores}
	m := f.open(t)
	if _, _, err := f.serviceOn(store, f.stores.Objects).Promote(t.Context(), m, f.stores.Millis(), all); err != nil {
		t.Fatal(err)
	}
	if len(store.drops) != 1 || store.drops[0].Due.Sub(f.stores.Millis()) < queue.GracePeriod {
		t.Errorf("got %d garbage records, the first due in %v; want one, due after the grace period",
			len(store.drops), store.drops[0].Due.Sub(f.stores.Millis()))
	}
}

func (f *fixture) modifyTopic(t teststore.TB, change func(*record.Topic)) {
	topic := *f.open(t).Topic
	change(&topic)
	f.stores.PutRecord(&topic)
}

func TestPromoteFollowsTheStateOfItsTopic(t *testing.T) {
	for name, c := range map[string]struct {
		change         func(*fixture, *record.Topic)
		promoted, left int
		next           time.Duration
	}{
		"held":            {func(f *fixture, _ *record.Topic) { f.Held = func(*catalog.Map) bool { return true } }, 0, 2, heldRetryDelay},
		"not held":        {func(f *fixture, _ *record.Topic) { f.Held = func(*catalog.Map) bool { return false } }, 1, 1, time.Minute},
		"purging":         {func(f *fixture, topic *record.Topic) { topic.PurgingUntil = f.in(1) }, 0, 2, purgeRetryDelay},
		"abandoned purge": {func(f *fixture, topic *record.Topic) { topic.PurgingUntil = f.in(0) }, 1, 1, time.Minute},
		"purged":          {func(_ *fixture, topic *record.Topic) { topic.Purges++ }, 0, 0, 0},
		"closed": {func(_ *fixture, topic *record.Topic) {
			topic.State, topic.Pending = record.TopicSealed, record.StepSealHeads
		}, 0, 2, 0},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, delayedTopic(1))
			f.put(t, entrySpec{visible: f.in(0), name: "due"})
			f.put(t, entrySpec{visible: f.in(60), name: "later"})
			f.modifyTopic(t, func(topic *record.Topic) { c.change(f, topic) })
			var wantNext queue.Millis
			if c.next > 0 {
				wantNext = f.in(0).Add(c.next)
			}
			if _, next := f.promote(t); next != wantNext || f.entries(t) != c.left {
				t.Errorf("next %v with %d entries left; want %v with %d", next, f.entries(t), wantNext, c.left)
			}
			f.wantInOrder(t, c.promoted)
		})
	}
}

func TestPromoteReadsPastUnreadableEntries(t *testing.T) {
	f := newFixture(t, delayedTopic(1))
	f.backlog(t, probeSize+scanSize+1)
	for _, item := range f.stored(t)[:probeSize+scanSize] {
		f.stores.Records.Damage(item.Record.Key())
	}
	f.stores.Must(f.Promote(t.Context(), f.open(t), f.in(0), 0))
	f.wantInOrder(t, 1)
}

func TestPromoteCountsExpiredMessages(t *testing.T) {
	for purges, want := range []uint64{2, 0} {
		f := newFixture(t, delayedTopic(1))
		ids := f.put(t, entrySpec{visible: f.in(1), expires: f.in(2), slots: spread(3), name: "expired"})
		f.put(t, entrySpec{visible: f.in(1), name: "live"})
		f.stores.Must(f.Cancel(t.Context(), topicName, ids[1], ""))
		for range purges {
			f.modifyTopic(t, func(topic *record.Topic) { topic.Purges++ })
		}
		f.stores.Advance(time.Hour)
		f.promote(t)
		if got := f.open(t).Topic.ExpiredDelayed(f.in(0)).Messages; got != want {
			t.Errorf("after %d purges: %d messages count as expired, want %d", purges, got, want)
		}
	}
}

func TestPromoteGivesUpAndKeepsItsEntries(t *testing.T) {
	lost := fault.Rule{Op: "transact", Fault: fault.Late}
	for name, c := range map[string]struct {
		faults []fault.Rule
		want   queue.Kind
	}{
		"every write fails":          {[]fault.Rule{{Op: "transact", Fault: fault.FailBefore}}, queue.KindConflict},
		"every write is lost":        {[]fault.Rule{lost}, queue.KindConflict},
		"the outcome cannot be read": {[]fault.Rule{lost, {Op: "get", Fault: fault.FailBefore}}, queue.KindUnavailable},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				f := newFixture(t, delayedTopic(1))
				f.backlog(t, 2)
				plan := fault.NewPlan(fault.Options{}, c.faults...)
				if n, _, err := f.faultyService(plan).Promote(t.Context(), f.open(t), f.in(0), all); n != 0 || !queue.Is(err, c.want) {
					t.Errorf("promoted %d, %v; want 0, %v", n, err, c.want)
				}
				f.promote(t)
				plan.Release()
				f.wantInOrder(t, 2)
			})
		})
	}
}
