package topics

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

func TestCreateIsIdempotent(t *testing.T) {
	f := newFixture(t)
	cfg := Config{DefaultDelay: time.Minute, MinSegments: 3, Attributes: map[string]string{"team": "a"}}
	st := f.create(t, "shop.orders", cfg)
	if st.Topic.Config.MaxDelay != queue.DefaultMaxDelay || st.Topic.Config.MaxMessageBytes != queue.DefaultMaxMessageBytes {
		t.Errorf("got %+v, want the defaults filled in", st.Topic.Config)
	}
	if len(st.Segments) != 3 || st.Topic.State != record.TopicOpen || st.Topic.Created == 0 {
		t.Errorf("got status %+v, want an open topic with 3 segments", st)
	}
	read, err := f.Status(t.Context(), "shop.orders")
	if err != nil || fmt.Sprint(read.Topic.Config) != fmt.Sprint(st.Topic.Config) || len(read.Segments) != 3 || read.ID() != st.ID() {
		t.Errorf("Status = %+v, %v; want the created topic", read, err)
	}
	again, created, err := f.Create(t.Context(), "shop.orders", cfg)
	if err != nil || created || again.ID() != st.ID() {
		t.Errorf("Create with the same config = %v, %v, %v; want the existing topic", again.ID(), created, err)
	}
	_, _, err = f.Create(t.Context(), "shop.orders", Config{MinSegments: 1, Attributes: map[string]string{"team": "b"}})
	teststore.WantCode(t, err, queue.CodeTopicExists)
	wantText(t, err, `(min_segments: 3, not 1; attributes.team: "a", not "b")`)
}

func TestCreateRejectsInvalidConfig(t *testing.T) {
	f := newFixture(t)
	for _, c := range []struct {
		name, topic, field string
		cfg                Config
	}{
		{"name", "a..b", "topic", Config{}},
		{"default_delay over the default max_delay", "t", "default_delay", Config{DefaultDelay: time.Hour}},
		{"default_delay over max_delay", "t", "default_delay", Config{DefaultDelay: 2 * time.Second, MaxDelay: time.Second}},
		{"negative default_delay", "t", "default_delay", Config{DefaultDelay: -1 * time.Second}},
		{"max_delay", "t", "max_delay", Config{MaxDelay: queue.MaxMaxDelay + time.Second}},
		{"default_ttl", "t", "default_ttl", Config{DefaultTTL: queue.MaxTTL + time.Second}},
		{"max_message_bytes", "t", "max_message_bytes", Config{MaxMessageBytes: queue.MaxInlineMessageBytes + 1}},
		{"negative max_message_bytes", "t", "max_message_bytes", Config{MaxMessageBytes: -1}},
		{"partition_key", "t", "partition_key", Config{PartitionKey: "id"}},
		{"min_segments", "t", "scaling.min_segments", Config{MinSegments: queue.MaxSegments + 1}},
		{"attributes", "t", "attributes", Config{Attributes: map[string]string{"a": string(make([]byte, queue.MaxAttributesBytes))}}},
		{"attribute not UTF-8", "t", "attributes", Config{Attributes: map[string]string{"a": "\xff"}}},
		{"attribute name", "t", "attributes", Config{Attributes: map[string]string{"": "x"}}},
	} {
		t.Run(c.name, func(t *testing.T) {
			_, _, err := f.Create(t.Context(), c.topic, c.cfg)
			teststore.WantCode(t, err, queue.CodeInvalidArgument)
			wantField(t, err, c.field)
		})
	}
}

func TestCreateWithManySegments(t *testing.T) {
	f := newFixture(t)
	for _, n := range []int{1, 48, 49, 50, 51, 100, 101, queue.MaxSegments} {
		name := fmt.Sprintf("t%d", n)
		f.create(t, name, Config{MinSegments: n})
		m, err := f.catalog.Open(t.Context(), name)
		if err != nil || len(m.Open) != n || !tilesEvenly(m) {
			t.Fatalf("%d segments: got error %v or an incomplete ring", n, err)
		}
		last := m.Open[n-1]
		if got := m.Route(queue.Slots - 1); got != last || m.Segment(last.ID) != last || m.Segment("none") != nil {
			t.Errorf("%d segments: the last slot is routed to %v, want the last segment", n, got)
		}
	}
}

func TestUpdateAppliesAndValidatesThePatch(t *testing.T) {
	f := newFixture(t)
	st := f.create(t, "a", Config{MinSegments: 2, Attributes: map[string]string{"x": "1", "y": "2"}})
	f.Advance(time.Second)
	got, err := f.Update(t.Context(), "a", wire.TopicPatch{
		DefaultDelay:    new(5.0),
		MaxMessageBytes: new(int64(100)),
		PartitionKey:    new("$.id"),
		Attributes:      map[string]*string{"x": nil, "z": new("3")},
		Scaling:         &wire.Scaling{MinSegments: new(2)},
	})
	if err != nil {
		t.Fatal(err)
	}
	want := Config{
		DefaultDelay: 5 * time.Second, MaxDelay: queue.DefaultMaxDelay, MaxMessageBytes: 100,
		PartitionKey: "$.id", MinSegments: 2, Attributes: map[string]string{"y": "2", "z": "3"},
	}
	if fmt.Sprint(got.Topic.Config) != fmt.Sprint(want) || got.Topic.Modified <= st.Topic.Modified || got.Topic.Created != st.Topic.Created {
		t.Errorf("got %+v, want %+v", got, want)
	}
	for field, p := range map[string]wire.TopicPatch{
		"scaling.min_segments":               {Scaling: &wire.Scaling{MinSegments: new(0)}},
		"scaling.max_segments":               {Scaling: &wire.Scaling{MaxSegments: new(1)}},
		"scaling.target_messages_per_second": {Scaling: &wire.Scaling{TargetMessagesPerSecond: new(int64(-1))}},
		"scaling.target_bytes_per_second":    {Scaling: &wire.Scaling{TargetBytesPerSecond: new(int64(1) << 50)}},
		"default_delay":                      {MaxDelay: new(1.0)},
		"max_delay":                          {MaxDelay: new(0.0), DefaultDelay: new(0.0)},
		"max_message_bytes":                  {MaxMessageBytes: new(int64(0))},
	} {
		_, err := f.Update(t.Context(), "a", p)
		teststore.WantCode(t, err, queue.CodeInvalidArgument)
		wantField(t, err, field)
	}
	_, err = f.Update(t.Context(), "none", wire.TopicPatch{})
	teststore.WantCode(t, err, queue.CodeTopicNotFound)
}

// Consumers must keep checking for messages that were delayed under an earlier config for as long as those may wait.
func TestPromotionOutlastsAnEarlierMaxDelay(t *testing.T) {
	f := newFixture(t)
	f.create(t, "a", Config{DefaultDelay: time.Second, MaxDelay: 100 * time.Hour})
	steps := []wire.TopicPatch{{MaxDelay: new(60.0)}, {DefaultDelay: new(0.0)}, {DefaultTTL: new(time.Hour.Seconds())}}
	start := f.Millis()
	for _, p := range steps {
		f.Advance(time.Minute)
		f.Must(f.Update(t.Context(), "a", p))
	}
	m, err := f.catalog.Open(t.Context(), "a")
	if err != nil {
		t.Fatal(err)
	}
	// The last message under the long max_delay may have been produced just before the first update.
	last := start.Add(time.Minute + 100*time.Hour)
	if !m.Topic.NeedsPromotion(last) || m.Topic.NeedsPromotion(last.Add(2*catalog.DelayedSlack)) || !m.Topic.EverDelayed() {
		t.Errorf("delayed until %v, want a little after %v", m.Topic.DelayedUntil, last)
	}
	f.create(t, "normal", Config{})
	if m, _ := f.catalog.Open(t.Context(), "normal"); m.Topic.NeedsPromotion(start) || m.Topic.EverDelayed() {
		t.Error("a topic that never delayed needs promotion")
	}
}

// A message's own delay applies while the topic allows delays or has a default delay.
func TestMessageDelaysFollowTheConfig(t *testing.T) {
	f := newFixture(t)
	zero, second := time.Duration(0), time.Second
	allowed, ignored := record.DelaysAllowed, record.DelaysIgnored
	f.create(t, "a", Config{})
	for i, step := range []struct {
		patch wire.TopicPatch
		count bool
	}{
		{wire.TopicPatch{}, true},
		{wire.TopicPatch{DefaultDelay: new(second.Seconds())}, true},
		{wire.TopicPatch{DefaultDelay: new(zero.Seconds())}, true},
		{wire.TopicPatch{Delays: &ignored}, false},
		{wire.TopicPatch{DefaultDelay: new(second.Seconds())}, true},
		{wire.TopicPatch{DefaultDelay: new(zero.Seconds())}, false},
		{wire.TopicPatch{DefaultDelay: new(second.Seconds())}, true},
		{wire.TopicPatch{Delays: &allowed}, true},
		{wire.TopicPatch{DefaultDelay: new(zero.Seconds())}, true},
		{wire.TopicPatch{Delays: &ignored}, false},
	} {
		f.Advance(time.Second)
		before, err := f.catalog.Reload(t.Context(), "a")
		if err != nil {
			t.Fatal(err)
		}
		st, err := f.Update(t.Context(), "a", step.patch)
		if err != nil || st.Topic.Config.Times().AllowsDelay() != step.count {
			t.Errorf("step %d: got config %+v, %v; want the opposite AllowsDelay and no error", i, st.Topic.Config, err)
		}
		after, err := f.catalog.Open(t.Context(), "a")
		if err != nil {
			t.Fatal(err)
		}
		was, is := before.Topic.Config.Times(), after.Topic.Config.Times()
		same := was.AllowsDelay() == is.AllowsDelay() && (was.DefaultDelay > 0) == (is.DefaultDelay > 0)
		if same != (before.Topic.TimesChanged == after.Topic.TimesChanged) {
			t.Errorf("step %d: TimesChanged went from %v to %v; want a change exactly if the delay mode changed",
				i, before.Topic.TimesChanged, after.Topic.TimesChanged)
		}
	}
	for _, p := range []wire.TopicPatch{{Delays: new("")}, {Delays: new("yes")}, {Delays: &ignored, DefaultDelay: new(second.Seconds())}} {
		_, err := f.Update(t.Context(), "a", p)
		teststore.WantCode(t, err, queue.CodeInvalidArgument)
		wantField(t, err, "delays")
	}
}

func TestConcurrentUpdatesAreAllApplied(t *testing.T) {
	f := newFixture(t)
	f.create(t, "a", Config{})
	var wg sync.WaitGroup
	for i := range 8 {
		wg.Go(func() {
			_, err := f.Update(t.Context(), "a", wire.TopicPatch{Attributes: map[string]*string{fmt.Sprint(i): new("x")}})
			if err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	if m, _ := f.catalog.Open(t.Context(), "a"); len(m.Topic.Config.Attributes) != 8 {
		t.Errorf("got attributes %v, want 8", m.Topic.Config.Attributes)
	}
}

func TestConcurrentCreatesYieldOneTopic(t *testing.T) {
	f := newFixture(t)
	var wg sync.WaitGroup
	var mu sync.Mutex
	made := 0
	ids := map[queue.TopicID]bool{}
	for range 8 {
		wg.Go(func() {
			st, created, err := f.Create(t.Context(), "a", Config{MinSegments: 60})
			if err != nil {
				t.Error(err)
			}
			mu.Lock()
			defer mu.Unlock()
			ids[st.ID()] = true
			if created {
				made++
			}
		})
	}
	wg.Wait()
	if made != 1 || len(ids) != 1 {
		t.Errorf("got %d creations and the ids %v, want one of each", made, ids)
	}
}

func TestDeleteSealsAndFreesTheName(t *testing.T) {
	f := newFixture(t)
	first := f.create(t, "a", Config{MinSegments: 3})
	f.Must(f.Delete(t.Context(), "a"))
	for _, seg := range first.Segments {
		_, err := f.Records.Apply(t.Context(), record.Append{Segment: seg.ID, Epoch: 1, Refs: []record.Ref{{Count: 1}}})
		if !meta.IsConditionFailed(err, meta.ReasonSealed) {
			t.Errorf("append after the deletion: got %v, want a sealed head", err)
		}
	}
	teststore.WantCode(t, f.Delete(t.Context(), "a"), queue.CodeTopicNotFound)
	if second := f.create(t, "a", Config{}); second.ID() == first.ID() {
		t.Error("a new topic has the old one's id")
	}
}

func TestListPagesByPrefix(t *testing.T) {
	f := newFixture(t)
	for _, name := range []string{"b", "a", "a.x", "a-b", "a_b", "aZ", "az"} {
		f.create(t, name, Config{})
	}
	for _, c := range []struct {
		prefix string
		limit  int
		want   []string
	}{
		{"", 100, []string{"a", "a-b", "a.x", "aZ", "a_b", "az", "b"}},
		{"", 2, []string{"a", "a-b", "a.x", "aZ", "a_b", "az", "b"}},
		{"a", 3, []string{"a", "a-b", "a.x", "aZ", "a_b", "az"}},
		{"a.", 1, []string{"a.x"}},
		{"c", 1, nil},
	} {
		var got []string
		cursor := ""
		for range 10 {
			page, next, err := f.List(t.Context(), c.prefix, cursor, c.limit)
			if err != nil {
				t.Fatal(err)
			}
			if len(page) > c.limit {
				t.Errorf("got %d names in a page, want at most %d", len(page), c.limit)
			}
			for _, l := range page {
				got = append(got, l.Name)
			}
			cursor = next
			if cursor == "" {
				break
			}
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("prefix %q: %v, want %v", c.prefix, got, c.want)
		}
	}
	for field, args := range map[string][2]string{"prefix": {"a\x00", ""}, "cursor": {"", "a b"}} {
		_, _, err := f.List(t.Context(), args[0], args[1], 10)
		wantField(t, err, field)
	}
	_, _, err := f.List(t.Context(), "", "", 0)
	wantField(t, err, "limit")
}

// deleteAfterRead deletes the topic "a" right after its record has been read the given number of times.
type deleteAfterRead struct {
	meta.Store
	other *Service
	reads int
}

// Get implements meta.Store.
func (d *deleteAfterRead) Get(ctx context.Context, key meta.Key) (meta.Item, error) {
	item, err := d.Store.Get(ctx, key)
	if _, isTopic := item.Record.(*record.Topic); isTopic {
		d.reads--
		if d.reads == 0 {
			if derr := d.other.Delete(ctx, "a"); derr != nil {
				return item, derr
			}
		}
	}
	return item, err
}

// If the existing topic is deleted while Create examines it, Create must create a new one instead of failing with
// NotFound.
func TestCreateSurvivesAConcurrentDelete(t *testing.T) {
	f := newFixture(t)
	f.create(t, "a", Config{})
	s := f.serviceOn(&deleteAfterRead{Store: f.Records, other: f.Service, reads: 1})
	if st, created, err := s.Create(t.Context(), "a", Config{}); err != nil || !created || st.Name != "a" {
		t.Errorf("Create = %+v, %v, %v; want a new topic", st, created, err)
	}
}

func TestListRejectsALongPrefix(t *testing.T) {
	f := newFixture(t)
	_, _, err := f.List(t.Context(), strings.Repeat("a", queue.MaxNameBytes+1), "", 10)
	e, ok := errors.AsType[*queue.Error](err)
	if !ok || e.Field != "prefix" || e.Limit != queue.MaxNameBytes {
		t.Errorf("got %#v, want an error with the field prefix and its limit", err)
	}
}
