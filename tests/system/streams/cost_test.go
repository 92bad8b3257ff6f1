package streams

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// cost counts the store calls of a process without caches.
func (r *rig) cost(do func()) int64 {
	counts, bare := meter.New(), r.System
	r.System = r.process(counts.Meta(r.store))
	do()
	r.System = bare
	r.pass(time.Minute)
	return counts.Snapshot().Calls()
}

func (r *rig) put(records ...meta.Record) {
	for some := range slices.Chunk(records, meta.MaxTransactOps) {
		var ops []meta.Op
		for _, rec := range some {
			ops = append(ops, meta.Put{Record: rec, Version: 1})
		}
		r.ok(r.store.Transact(r.t.Context(), ops))
	}
}

// aged makes a topic that has had so many segments. Only the last ones have heads: to read another is an error.
func (r *rig) aged(name string, segments int) {
	r.create(name, topics.Config{})
	st := r.status(name)
	topic, open := *st.Topic, *st.Open[0]
	records := []meta.Record{&topic, &open, &record.Archive{Topic: topic.ID, Segments: segments}}
	for i := range segments {
		seg := open
		seg.ID, seg.Sealed = queue.SegmentID(fmt.Sprintf("%016d", i)), 1
		if records = append(records, &record.ArchivedSegment{Segment: seg}); segments-i <= 1_000 {
			records = append(records, &record.Head{Segment: seg.ID, Epoch: seg.Epoch, Range: seg.Range, Sealed: true})
		}
		open.Predecessors = []queue.SegmentID{seg.ID}
		open.Epoch++
	}
	topic.Epoch = open.Epoch
	r.put(append(records, &record.Head{Segment: open.ID, Epoch: open.Epoch, Range: open.Range})...)
	r.pass(time.Minute)
}

// TestCostOfHistory: each call costs the same after 100,000 segments as after ten, with the status that it answers.
func TestCostOfHistory(t *testing.T) {
	for _, segments := range []int{10, 100_000} {
		r, ctx := newRig(t), t.Context()
		r.aged("a", segments)
		got := map[string]int64{}
		got["subscribe"] = r.cost(func() { r.ok(r.Topics.CreateSubscription(ctx, "a", "s", topics.SubscriptionConfig{}, latest())) })
		got["produce"] = r.cost(func() { r.send("a", 1) })
		got["claim"] = r.cost(func() { r.ok(r.Consume.Claim(ctx, consume.ClaimRequest{Topic: "a", Subscription: "s"})) })
		got["status"] = r.cost(func() { r.status("a") })
		got["split"] = r.cost(func() { r.reshape("a", 0) })
		got["link"] = r.cost(func() { r.ok(r.Topics.Link(ctx, "l", "a")) })
		got["rename"] = r.cost(func() { r.ok(r.Topics.Rename(ctx, "a", "b", true)) })
		got["fork"] = r.cost(func() { r.ok(r.Topics.Fork(ctx, "b", "f", latest())) })
		got["re-point"] = r.cost(func() { r.ok(r.Topics.Link(ctx, "l", "f")) })
		got["produce to a fork by a link"] = r.cost(func() { r.send("l", 1) })
		got["truncate"] = r.cost(func() { r.ok(r.Topics.Truncate(ctx, "b", latest())) })
		got["earliest after it"] = r.cost(func() { r.drain("b", "new") })
		got["seal"] = r.cost(func() { r.ok(r.Delay.Seal(ctx, "b", false)) })
		want := map[string]int64{
			"subscribe": 5, "produce": 3, "claim": 6, "status": 7, "split": 17, "link": 4, "rename": 12, "fork": 17, "re-point": 5,
			"produce to a fork by a link": 3, "truncate": 18, "earliest after it": 9, "seal": 17,
		}
		if !maps.Equal(got, want) {
			t.Errorf("%d segments: %#v", segments, got)
		}
	}
}

// TestForkPagesThroughHistory: a fork inherits more segments than a subscription looks at at once.
func TestForkPagesThroughHistory(t *testing.T) {
	r := newRig(t)
	r.aged("a", 700)
	sent := r.send("a", 2)
	r.ok(r.Topics.Fork(t.Context(), "a", "f", latest()))
	r.send("a", 1)
	sent = append(sent, r.send("f", 2)...)
	r.same("fork", r.drain("f", "s"), sent)
	if listed, counted := len(r.segments("f")), r.status("f").Archived; listed != 702 || counted != 701 {
		t.Errorf("%d segments are listed and %d counted as inherited", listed, counted)
	}
}

// TestCostOfSize: a fork costs the same whatever a segment holds, and a truncation a query for 200 pages.
func TestCostOfSize(t *testing.T) {
	for pages, want := range map[int]string{4: "fork 12, of half 14, truncate 12", 1_000: "fork 12, of half 14, truncate 14"} {
		r, ctx := newRig(t), t.Context()
		r.create("a", topics.Config{})
		seg := r.status("a").Open[0]
		head := &record.Head{Segment: seg.ID, Epoch: seg.Epoch, Range: seg.Range}
		for range pages {
			r.put(&record.RefPage{Segment: seg.ID, First: head.Next, Refs: slices.Repeat([]record.Ref{{Kind: record.RefBatch, Object: "o", Count: 1, Bytes: 10}}, 32)})
			head.Next, head.TailFirst, head.Bytes = head.Next+32, head.Next+32, head.Bytes+320
		}
		r.put(head)
		half := topics.Start{Kind: topics.StartOffset, Message: queue.MessageID{Offset: head.Next / 2}}
		got := fmt.Sprintf("fork %d, of half %d, truncate %d",
			r.cost(func() { r.ok(r.Topics.Fork(ctx, "a", "all", latest())) }),
			r.cost(func() { r.ok(r.Topics.Fork(ctx, "a", "half", half)) }),
			r.cost(func() { r.ok(r.Topics.Truncate(ctx, "a", half)) }))
		if got != want || r.status("a").Bytes != head.Bytes/2 || r.status("half").Bytes != head.Bytes/2 {
			t.Errorf("%d pages: %s; %d and %d bytes", pages, got, r.status("a").Bytes, r.status("half").Bytes)
		}
	}
}

// TestWidestTopic: the cuts of 5,000 segments with a terabyte each fit into their records.
func TestWidestTopic(t *testing.T) {
	r, ctx := newRig(t), t.Context()
	r.create("a", topics.Config{MinSegments: queue.MaxSegments})
	var heads []meta.Record
	for _, seg := range r.status("a").Open {
		heads = append(heads, &record.Head{Segment: seg.ID, Epoch: seg.Epoch, Range: seg.Range, Next: 1e10, TailFirst: 1e10, Bytes: 1e12})
	}
	r.put(heads...)
	fork := r.cost(func() { r.ok(r.Topics.Fork(ctx, "a", "f", latest())) })
	truncate := r.cost(func() { r.ok(r.Topics.Truncate(ctx, "a", latest())) })
	if fork != 66 || truncate != 118 || r.status("f").Messages != 5e13 || r.status("a").Messages != 0 {
		t.Errorf("fork %d, truncate %d calls; %d and %d messages", fork, truncate, r.status("f").Messages, r.status("a").Messages)
	}
}

func TestForkGrowsToItsMinimum(t *testing.T) {
	r := newRig(t)
	r.create("a", topics.Config{MinSegments: 40})
	r.ok(r.Topics.Fork(t.Context(), "a", "f", latest()))
	r.ok(r.Scale.Run(t.Context()))
	if n := len(r.status("f").Open); n != 40 {
		t.Errorf("%d segments", n)
	}
}

func TestCostOfAList(t *testing.T) {
	r, ctx := newRig(t), t.Context()
	var others []meta.Record
	for i := range 10_000 {
		others = append(others, &record.Name{Name: fmt.Sprintf("t%05d", i), Topic: r.ids.Topic()})
	}
	r.put(others...)
	r.create("first", topics.Config{})
	r.ok(r.Delay.Seal(ctx, "first", false))
	r.ok(r.Topics.Link(ctx, "t05000.link", "first"))
	r.ok(r.Topics.Rename(ctx, "first", "t05000.sealed", false))
	calls := r.cost(func() {
		page, _, err := r.Topics.List(ctx, "", "t05000", 1_000)
		if r.ok(err); len(page) != 1_000 || page[0].Link != "t05000.sealed" || !page[1].Sealed || page[2].Sealed {
			t.Errorf("%d names: %+v %+v", len(page), page[0], page[1])
		}
	})
	if calls != 1 {
		t.Errorf("%d calls", calls)
	}
}
