package topics

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

func TestCreateSubscriptionIsIdempotent(t *testing.T) {
	f := newFixture(t)
	f.create(t, "a", Config{MinSegments: 2})
	f.create(t, "dead", Config{})
	cfg := SubscriptionConfig{MaxDeliveries: 3, DeadLetterTopic: "dead", Backoff: []time.Duration{time.Second}}
	latest := Start{Kind: StartLatest}
	sub, created, err := f.CreateSubscription(t.Context(), "a", "s", cfg, latest)
	if err != nil || !created {
		t.Fatalf("CreateSubscription = %v, %v; want true, nil", created, err)
	}
	if sub.VisibilityTimeout != queue.DefaultVisibilityTimeout || sub.MaxInFlight != queue.DefaultMaxInFlight {
		t.Errorf("got %+v, want the defaults filled in", sub)
	}
	again, created, err := f.CreateSubscription(t.Context(), "a", "s", cfg, latest)
	if err != nil || created || again.ID != sub.ID {
		t.Errorf("creation with the same config = %v, %v; want the existing subscription", created, err)
	}
	cfg.Ordering = record.OrderingKey
	_, _, err = f.CreateSubscription(t.Context(), "a", "s", cfg, latest)
	teststore.WantCode(t, err, queue.CodeSubscriptionExists)
	wantText(t, err, `(ordering: "none", not "key")`)
	cfg.Ordering, cfg.Backoff = record.OrderingNone, []time.Duration{time.Minute}
	_, _, err = f.CreateSubscription(t.Context(), "a", "s", cfg, Start{Kind: StartTime, Time: startTime})
	teststore.WantCode(t, err, queue.CodeSubscriptionExists)
	wantText(t, err, `(backoff: [1], not [60]; start: "latest", not "`+startTime.String()+`")`)
	_, _, err = f.CreateSubscription(t.Context(), "none", "s", cfg, latest)
	teststore.WantCode(t, err, queue.CodeTopicNotFound)
	got, err := f.Subscription(t.Context(), "a", "s")
	if err != nil || got.ID != sub.ID {
		t.Errorf("Subscription = %v, %v; want the created subscription", got, err)
	}
	_, err = f.Subscription(t.Context(), "a", "other")
	teststore.WantCode(t, err, queue.CodeSubscriptionNotFound)
}

func TestCreateSubscriptionRejectsInvalidConfig(t *testing.T) {
	f := newFixture(t)
	f.create(t, "a", Config{})
	for _, c := range []struct {
		name, field string
		cfg         SubscriptionConfig
		start       Start
	}{
		{"visibility_timeout", "visibility_timeout", SubscriptionConfig{VisibilityTimeout: time.Millisecond}, Start{}},
		{"max_in_flight", "max_in_flight", SubscriptionConfig{MaxInFlight: queue.MaxMaxInFlight + 1}, Start{}},
		{"max_deliveries", "max_deliveries", SubscriptionConfig{MaxDeliveries: -1}, Start{}},
		{"only max_deliveries", "dead_letter_topic", SubscriptionConfig{MaxDeliveries: 1}, Start{}},
		{"only dead_letter_topic", "max_deliveries", SubscriptionConfig{DeadLetterTopic: "b"}, Start{}},
		{"dead_letter_topic absent", "dead_letter_topic", SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "b"}, Start{}},
		{"dead_letter_topic itself", "dead_letter_topic", SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "a"}, Start{}},
		{"dead_letter_topic no name", "dead_letter_topic", SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "a b"}, Start{}},
		{"backoff step", "backoff[0]", SubscriptionConfig{Backoff: []time.Duration{-1 * time.Second}}, Start{}},
		{"backoff length", "backoff", SubscriptionConfig{Backoff: make([]time.Duration, queue.MaxBackoffSteps+1)}, Start{}},
		{"ordering", "ordering", SubscriptionConfig{Ordering: "random"}, Start{}},
		{"start time", "start", SubscriptionConfig{}, Start{Kind: StartTime}},
		{"start kind", "start", SubscriptionConfig{}, Start{Kind: 99}},
		{"cut of unknown segment", "start", SubscriptionConfig{}, Start{Kind: StartCut, Cut: map[queue.SegmentID]queue.Offset{"x": 0}}},
	} {
		t.Run(c.name, func(t *testing.T) {
			_, _, err := f.CreateSubscription(t.Context(), "a", "s", c.cfg, c.start)
			teststore.WantCode(t, err, queue.CodeInvalidArgument)
			wantField(t, err, c.field)
		})
	}
	_, _, err := f.CreateSubscription(t.Context(), "a", "", SubscriptionConfig{}, Start{})
	wantField(t, err, "subscription")
}

func TestSubscriptionLimitIsEnforced(t *testing.T) {
	f := newFixture(t)
	st := f.create(t, "a", Config{})
	for i := range queue.MaxSubscriptions {
		sub := &record.Subscription{Topic: st.ID(), Name: fmt.Sprintf("s%04d", i), ID: f.IDs.Subscription()}
		f.Must(f.Records.Apply(t.Context(), meta.Put{Record: sub, Version: 1}))
	}
	_, _, err := f.CreateSubscription(t.Context(), "a", "one-more", SubscriptionConfig{}, Start{})
	wantField(t, err, "subscription")
	n := 0
	for cursor := ""; ; {
		page, next, err := f.ListSubscriptions(t.Context(), "a", cursor, 300)
		if err != nil {
			t.Fatal(err)
		}
		for _, sub := range page {
			if want := fmt.Sprintf("s%04d", n); sub.Name != want {
				t.Fatalf("got %s, want %s", sub.Name, want)
			}
			n++
		}
		cursor = next
		if cursor == "" {
			break
		}
	}
	if n != queue.MaxSubscriptions {
		t.Errorf("listed %d subscriptions, want queue.MaxSubscriptions", n)
	}
}

// All creations up to the limit succeed and none beyond it, however many processes make them.
func TestSubscriptionLimitIsExactUnderConcurrency_Slow(t *testing.T) {
	for _, c := range []struct{ processes, each int }{{1, 500}, {500, 1}, {11, 100}} {
		t.Run(fmt.Sprintf("%d processes, %d each", c.processes, c.each), func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				f := newFixture(t)
				f.create(t, "a", Config{})
				var created, rejected atomic.Int64
				var all sync.WaitGroup
				for p := range c.processes {
					s := newService(Deps{Meta: slowStore{f.Records}, IDs: f.Stores.IDs, Clock: time.Now})
					for i := range c.each {
						all.Go(func() {
							_, ok, err := s.CreateSubscription(t.Context(), "a", fmt.Sprintf("s%d-%d", p, i), SubscriptionConfig{}, Start{})
							switch {
							case ok:
								created.Add(1)
							case queue.Is(err, queue.KindInvalid):
								rejected.Add(1)
							default:
								t.Error(err)
							}
						})
					}
				}
				start := time.Now()
				all.Wait()
				t.Logf("took %v", time.Since(start))
				n := int64(c.processes * c.each)
				if want := min(n, queue.MaxSubscriptions); created.Load() != want || rejected.Load() != n-want {
					t.Errorf("got %d created and %d rejected, want all created up to the limit and the rest rejected",
						created.Load(), rejected.Load())
				}
			})
		})
	}
}

// slowStore adds the latency of a remote store.
type slowStore struct{ meta.Store }

func (s slowStore) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	time.Sleep(5 * time.Millisecond)
	return s.Store.Query(ctx, q)
}

func (s slowStore) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	time.Sleep(10 * time.Millisecond)
	return s.Store.Transact(ctx, ops)
}

func TestUpdateAndDeleteSubscription(t *testing.T) {
	f := newFixture(t)
	f.create(t, "a", Config{})
	first, _, err := f.CreateSubscription(t.Context(), "a", "s", SubscriptionConfig{}, Start{})
	if err != nil {
		t.Fatal(err)
	}
	got, err := f.UpdateSubscription(t.Context(), "a", "s", wire.SubscriptionConfig{
		VisibilityTimeout: new(60.0),
		MaxInFlight:       new(7),
		Backoff:           &[]float64{1},
	})
	if err != nil || got.VisibilityTimeout != time.Minute || got.MaxInFlight != 7 || len(got.Backoff) != 1 || got.ID != first.ID {
		t.Errorf("got %+v, %v; want the patched settings and the same id", got, err)
	}
	_, err = f.UpdateSubscription(t.Context(), "a", "s", wire.SubscriptionConfig{MaxDeliveries: new(2)})
	wantField(t, err, "dead_letter_topic")
	_, err = f.UpdateSubscription(t.Context(), "a", "none", wire.SubscriptionConfig{})
	teststore.WantCode(t, err, queue.CodeSubscriptionNotFound)
	if err := f.DeleteSubscription(t.Context(), "a", "s"); err != nil {
		t.Error(err)
	}
	teststore.WantCode(t, f.DeleteSubscription(t.Context(), "a", "s"), queue.CodeSubscriptionNotFound)
	_, err = f.Seek(t.Context(), "a", "s", Start{})
	teststore.WantCode(t, err, queue.CodeSubscriptionNotFound)
}

// appendRefs appends refs of two messages that become visible at the given seconds after base. -1 rolls the tail into a
// page.
func (f *fixture) appendRefs(t *testing.T, id queue.SegmentID, base queue.Millis, visible ...int) {
	t.Helper()
	var at queue.Millis
	for i, sec := range visible {
		v := base.Add(time.Duration(sec) * time.Second)
		if sec >= 0 {
			at = max(at, v)
			op := record.Append{Segment: id, Epoch: 1, At: at, Refs: []record.Ref{{
				Kind: record.RefBatch, ID: record.RefID{byte(i)}, Object: "o", Count: 2, Created: base, Visible: v,
			}}}
			if _, err := f.Records.Apply(t.Context(), op); err != nil {
				t.Fatal(err)
			}
			continue
		}
		h, _, err := meta.Fetch[*record.Head](t.Context(), f.Records, record.HeadKey(id))
		if err != nil {
			t.Fatal(err)
		}
		_, err = f.Records.Transact(t.Context(), []meta.Op{
			meta.Put{Record: &record.RefPage{Segment: id, First: h.TailFirst, Refs: h.Tail, Rolled: h.LastAppend}, Version: 1},
			record.Trim{Segment: id, First: h.TailFirst, Count: len(h.Tail)},
		})
		if err != nil {
			t.Fatal(err)
		}
	}
}

func TestSeekFindsTheOffsetOfAStart(t *testing.T) {
	f := newFixture(t)
	st := f.create(t, "a", Config{})
	id := st.Segments[0].ID
	base := f.Millis()
	// Offsets 0-11 are in three pages, and 12-15 in the tail. The ref that is visible at second 6 was promoted late, so
	// it comes after the one of second 15.
	f.appendRefs(t, id, base, 1, 2, -1, 10, 15, -1, 6, 20, -1, 30, 40)
	sub, _, err := f.CreateSubscription(t.Context(), "a", "s", SubscriptionConfig{}, Start{})
	if err != nil || sub.Cut != nil {
		t.Fatalf("CreateSubscription = %+v, %v; want no cut", sub, err)
	}
	at := func(sec int) Start {
		return Start{Kind: StartTime, Time: base.Add(time.Duration(sec) * time.Second)}
	}
	for _, c := range []struct {
		name  string
		start Start
		want  queue.Offset
	}{
		{"before all", at(-5), 0},
		{"exactly the first", at(1), 0},
		{"second", at(2), 2},
		{"between pages", at(3), 4},
		{"in a page", at(11), 6},
		{"after a late one", at(16), 10},
		{"in the tail", at(21), 12},
		{"last", at(40), 14},
		{"after all", at(41), 16},
		{"latest", Start{Kind: StartLatest}, 16},
		{"cut", Start{Kind: StartCut, Cut: map[queue.SegmentID]queue.Offset{id: 7}}, 7},
	} {
		t.Run(c.name, func(t *testing.T) {
			got, err := f.Seek(t.Context(), "a", "s", c.start)
			if err != nil || got.Cut[id] != c.want {
				t.Errorf("cut %v, want %d: %v", got, c.want, err)
			}
			if got != nil && got.ID == sub.ID {
				t.Error("Seek did not change the id, so the old cursors still apply")
			}
		})
	}
	_, err = f.Seek(t.Context(), "a", "s", Start{Kind: StartCut, Cut: map[queue.SegmentID]queue.Offset{id: 17}})
	wantField(t, err, "start")
	if _, created, err := f.CreateSubscription(t.Context(), "a", "s", SubscriptionConfig{}, Start{}); created || err != nil {
		t.Errorf("repeated creation after a seek = %v, %v; want false, nil", created, err)
	}
}

func TestEqualStartsHaveEqualTexts(t *testing.T) {
	one := Start{Kind: StartCut, Cut: map[queue.SegmentID]queue.Offset{"a": 1, "b": 2}}
	two := Start{Kind: StartCut, Cut: map[queue.SegmentID]queue.Offset{"b": 2, "a": 1}}
	three := Start{Kind: StartCut, Cut: map[queue.SegmentID]queue.Offset{"a": 1, "b": 3}}
	if one.text() != two.text() || one.text() == three.text() {
		t.Errorf("got the texts %q, %q and %q; want only the first two equal", one.text(), two.text(), three.text())
	}
	if (Start{}).text() != "earliest" || (Start{Kind: StartLatest}).text() != "latest" {
		t.Error("want the texts earliest and latest")
	}
}

func TestConcurrentSubscriptionsAreAllCreated(t *testing.T) {
	f := newFixture(t)
	f.create(t, "a", Config{})
	var wg sync.WaitGroup
	for i := range 8 {
		wg.Go(func() {
			if _, _, err := f.CreateSubscription(t.Context(), "a", fmt.Sprint(i), SubscriptionConfig{}, Start{}); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	if m, _ := f.catalog.Open(t.Context(), "a"); len(m.Subscriptions) != 8 {
		t.Errorf("got %d subscriptions, want 8", len(m.Subscriptions))
	}
}
