package delay

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// newTrackedFixture returns a fixture whose writes feed a tracker, after a first rescan.
func newTrackedFixture(t *testing.T) (*fixture, *DueTracker) {
	t.Helper()
	f := newFixture(t, delayedTopic(1))
	tracker := NewDueTracker()
	f.writer = meta.Observe(f.stores.Meta, tracker.Listener())
	f.Service = f.serviceOn(f.writer, f.stores.Objects)
	if _, err := f.Rescan(t.Context(), tracker); err != nil {
		t.Fatal(err)
	}
	return f, tracker
}

func (f *fixture) wantPromoteDue(t *testing.T, tracker *DueTracker, want int) {
	t.Helper()
	if n, err := f.PromoteDue(t.Context(), tracker); n != want || err != nil {
		t.Errorf("promoted %d, want %d: %v", n, want, err)
	}
}

// While nothing is due, PromoteDue makes no store call, however many topics there are and whether or not they are
// delayed.
func TestIdlePromoteDueMakesNoStoreCalls(t *testing.T) {
	f, tracker := newTrackedFixture(t)
	for i := range 20 {
		cfg := topics.Config{}
		if i%2 == 0 {
			cfg = delayedTopic(1)
		}
		if _, _, err := f.Topics.Create(t.Context(), fmt.Sprintf("topic.%d", i), cfg); err != nil {
			t.Fatal(err)
		}
	}
	f.put(t, entrySpec{visible: f.in(60), name: "a"})
	before := f.stores.Meter.Snapshot()
	for range 59 {
		f.stores.Advance(time.Second)
		f.wantPromoteDue(t, tracker, 0)
	}
	if rows := f.stores.Meter.Snapshot().Sub(before).Rows; len(rows) != 0 {
		t.Errorf("59 idle seconds cost %+v, want no store calls", rows)
	}
	f.stores.Advance(time.Second)
	f.wantPromoteDue(t, tracker, 1)
}

func TestTrackerSeesWrites(t *testing.T) {
	f, tracker := newTrackedFixture(t)
	// The tracker must see a topic that is created later, several due times, and an edit that makes a message due
	// sooner.
	if _, _, err := f.Topics.Create(t.Context(), "later", delayedTopic(1)); err != nil {
		t.Fatal(err)
	}
	ids := f.put(t, entrySpec{visible: f.in(60), name: "a"})
	f.put(t, entrySpec{visible: f.in(30), name: "b"})
	delay := 5 * time.Second
	if _, err := f.Edit(t.Context(), topicName, ids[0], Edit{Delay: &delay}); err != nil {
		t.Fatal(err)
	}
	m, err := f.Topics.Open(t.Context(), "later")
	if err != nil {
		t.Fatal(err)
	}
	entry := &record.Delayed{
		Topic: m.ID(), Visible: f.in(10), ID: f.IDs.Entry(), Slots: []queue.Slot{1},
		Ref: record.Ref{Kind: record.RefPayload, ID: f.IDs.Nonce(), Object: "uploads/x", Len: 1, Count: 1, Created: f.stores.Millis()},
	}
	if _, err := f.Meta.Apply(t.Context(), meta.Put{Record: entry, If: meta.Absent(), Version: 1}); err != nil {
		t.Fatal(err)
	}
	for _, step := range []struct {
		pass time.Duration
		want int
	}{{4 * time.Second, 0}, {time.Second, 1}, {5 * time.Second, 1}, {19 * time.Second, 0}, {time.Second, 1}, {time.Hour, 0}} {
		f.stores.Advance(step.pass)
		f.wantPromoteDue(t, tracker, step.want)
	}
}

// A rescan finds the entries that were written before the process started.
func TestRescanFindsEarlierEntries(t *testing.T) {
	f := newFixture(t, delayedTopic(1))
	f.put(t, entrySpec{visible: f.in(60), name: "a"})
	tracker := NewDueTracker()
	f.Service = f.serviceOn(meta.Observe(f.stores.Records, tracker.Listener()), f.stores.Objects)
	if _, err := f.Rescan(t.Context(), tracker); err != nil {
		t.Fatal(err)
	}
	f.stores.Advance(time.Minute)
	f.wantPromoteDue(t, tracker, 1)
}

// lossyStore loses the response of every write while lose is set, and fails every query while down is set.
type lossyStore struct {
	meta.Store
	lose, down bool
}

func (l *lossyStore) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	res, err := l.Store.Apply(ctx, op)
	if err == nil && l.lose {
		return meta.Result{}, &queue.Error{Kind: queue.KindOutcomeUnknown}
	}
	return res, err
}

func (l *lossyStore) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	res, err := l.Store.Transact(ctx, ops)
	if err == nil && l.lose {
		return nil, &queue.Error{Kind: queue.KindOutcomeUnknown}
	}
	return res, err
}

func (l *lossyStore) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	if l.down {
		return meta.Page{}, &queue.Error{Kind: queue.KindUnavailable}
	}
	return l.Store.Query(ctx, q)
}

// Neither a lost response nor a failed promotion makes the tracker forget a due time.
func TestTrackerSurvivesFailures(t *testing.T) {
	f := newFixture(t, delayedTopic(1))
	tracker, store := NewDueTracker(), &lossyStore{Store: f.stores.Records}
	f.Service = f.serviceOn(meta.Observe(store, tracker.Listener()), f.stores.Objects)
	if _, err := f.Rescan(t.Context(), tracker); err != nil {
		t.Fatal(err)
	}
	m := f.open(t)
	for _, alone := range []bool{true, false} {
		entry := &record.Delayed{
			Topic: m.ID(), Visible: f.in(10), ID: f.IDs.Entry(), Slots: []queue.Slot{1},
			Ref: record.Ref{Kind: record.RefPayload, ID: f.IDs.Nonce(), Object: "uploads/x", Len: 1, Count: 1, Created: f.stores.Millis()},
		}
		put := meta.Put{Record: entry, If: meta.Absent(), Version: 1}
		store.lose = true
		var err error
		if alone {
			_, err = f.Meta.Apply(t.Context(), put)
		} else {
			_, err = f.Meta.Transact(t.Context(), []meta.Op{put})
		}
		if !queue.Is(err, queue.KindOutcomeUnknown) {
			t.Fatal(err)
		}
		store.lose, store.down = false, true
		f.stores.Advance(10 * time.Second)
		if _, err := f.PromoteDue(t.Context(), tracker); err == nil {
			t.Fatal("PromoteDue succeeded although the store is down")
		}
		store.down = false
		f.stores.Advance(retryAfter)
		f.wantPromoteDue(t, tracker, 1)
	}
}

// A deleted topic is eventually forgotten, and is not confused with a new topic of the same name.
func TestTrackerForgetsDeletedTopics(t *testing.T) {
	f, tracker := newTrackedFixture(t)
	f.put(t, entrySpec{visible: f.in(10), name: "a"})
	if err := f.Topics.Delete(t.Context(), topicName); err != nil {
		t.Fatal(err)
	}
	if _, _, err := f.Topics.Create(t.Context(), topicName, delayedTopic(1)); err != nil {
		t.Fatal(err)
	}
	f.put(t, entrySpec{visible: f.in(20), name: "b"})
	f.stores.Advance(10 * time.Second)
	f.wantPromoteDue(t, tracker, 0)
	f.stores.Advance(10 * time.Second)
	f.wantPromoteDue(t, tracker, 1)
	for range 2 {
		if _, err := f.Rescan(t.Context(), tracker); err != nil {
			t.Fatal(err)
		}
	}
	if len(tracker.names) != 1 || tracker.oldNames != nil || len(tracker.due) != 0 {
		t.Errorf("the tracker still has names %v, old names %v and due times %v", tracker.names, tracker.oldNames, tracker.due)
	}
}

// After Forget a tracker is like a new one, and a rescan fills it again.
func TestRescanRefillsForgottenTracker(t *testing.T) {
	f, tracker := newTrackedFixture(t)
	f.put(t, entrySpec{visible: f.in(10), name: "a"})
	tracker.beginRescan()
	tracker.Forget()
	if len(tracker.names) != 0 || tracker.oldNames != nil || len(tracker.due) != 0 {
		t.Errorf("the tracker still has names %v, old names %v and due times %v", tracker.names, tracker.oldNames, tracker.due)
	}
	if _, err := f.Rescan(t.Context(), tracker); err != nil {
		t.Fatal(err)
	}
	f.stores.Advance(10 * time.Second)
	f.wantPromoteDue(t, tracker, 1)
}
