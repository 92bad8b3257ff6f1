package engine

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// countCalls runs do in a new process, which has empty caches, and returns the number of its metadata store calls.
// The process does not maintain the activity index, whose calls do not depend on the request.
func (fx *streamFixture) countCalls(do func()) int64 {
	counts, first := meter.New(), fx.Process
	fx.Restart(testsys.WithMeta(counts.Meta(fx.Records)), func(d *system.Deps) { d.Profile.ActivityIndex = false })
	do()
	fx.Process = first
	fx.Advance(time.Minute)
	return counts.Snapshot().Calls()
}

func (fx *streamFixture) putRecords(records ...meta.Record) {
	for chunk := range slices.Chunk(records, meta.MaxTransactOps) {
		var ops []meta.Op
		for _, rec := range chunk {
			ops = append(ops, meta.Put{Record: rec, Version: 1})
		}
		fx.Must(fx.Records.Transact(fx.T.Context(), ops))
	}
}

// createAged creates a topic with the given number of archived segments. Only the last 1,000 have heads, so reading an
// older one fails.
func (fx *streamFixture) createAged(name string, segments int) {
	fx.CreateTopic(name, topics.Config{})
	st := fx.Status(name)
	topic, open := *st.Topic, *st.Open[0]
	records := []meta.Record{&topic, &open, &record.Archive{Topic: topic.ID, Segments: segments}}
	for i := range segments {
		seg := open
		seg.ID, seg.Sealed = queue.SegmentID(fmt.Sprintf("%016d", i)), 1
		records = append(records, &record.ArchivedSegment{Segment: seg})
		if segments-i <= 1_000 {
			records = append(records, &record.Head{Segment: seg.ID, Epoch: seg.Epoch, Range: seg.Range, Sealed: true})
		}
		open.Predecessors = []queue.SegmentID{seg.ID}
		open.Epoch++
	}
	topic.Epoch = open.Epoch
	fx.putRecords(append(records, &record.Head{Segment: open.ID, Epoch: open.Epoch, Range: open.Range})...)
	fx.Advance(time.Minute)
}

// Each operation, including the status in its response, makes as many store calls after 100,000 segments as after ten.
func TestCostDoesNotGrowWithHistory_Slow(t *testing.T) {
	for _, segments := range []int{10, 100_000} {
		fx, ctx := newStreamFixture(t), t.Context()
		fx.createAged("a", segments)
		got := map[string]int64{}
		got["subscribe"] = fx.countCalls(func() { fx.Must(fx.Topics.CreateSubscription(ctx, "a", "s", topics.SubscriptionConfig{}, latest())) })
		got["produce"] = fx.countCalls(func() { fx.send("a", 1) })
		got["claim"] = fx.countCalls(func() { fx.Must(fx.Consume.Claim(ctx, consume.ClaimRequest{Topic: "a", Subscription: "s"})) })
		got["status"] = fx.countCalls(func() { fx.Status("a") })
		got["split"] = fx.countCalls(func() { fx.reshape("a", 0) })
		got["link"] = fx.countCalls(func() { fx.Must(fx.Topics.Link(ctx, "l", "a")) })
		got["rename"] = fx.countCalls(func() { fx.Must(fx.Topics.Rename(ctx, "a", "b", true)) })
		got["fork"] = fx.countCalls(func() { fx.Must(fx.Topics.Fork(ctx, "b", "f", latest())) })
		got["re-point"] = fx.countCalls(func() { fx.Must(fx.Topics.Link(ctx, "l", "f")) })
		got["produce to a fork by a link"] = fx.countCalls(func() { fx.send("l", 1) })
		got["truncate"] = fx.countCalls(func() { fx.Must(fx.Topics.Truncate(ctx, "b", latest())) })
		got["earliest after it"] = fx.countCalls(func() { fx.drain("b", "new") })
		got["seal"] = fx.countCalls(func() { fx.Must(fx.Delay.Seal(ctx, "b", false)) })
		want := map[string]int64{
			"subscribe": 5, "produce": 3, "claim": 6, "status": 7, "split": 17, "link": 5, "rename": 23, "fork": 18, "re-point": 7,
			"produce to a fork by a link": 3, "truncate": 18, "earliest after it": 9, "seal": 17,
		}
		if fx.Consume.SaveRoundTrips {
			want["claim"], want["earliest after it"] = 5, 7
		}
		if !maps.Equal(got, want) {
			t.Errorf("%d segments: got store calls %v, want %v", segments, got, want)
		}
	}
}

// The fork inherits more segments than a subscription loads at a time.
func TestForkPagesThroughHistory(t *testing.T) {
	fx := newStreamFixture(t)
	fx.createAged("a", 700)
	sent := fx.send("a", 2)
	fx.Must(fx.Topics.Fork(t.Context(), "a", "f", latest()))
	fx.send("a", 1)
	sent = append(sent, fx.send("f", 2)...)
	fx.wantSame("fork", fx.drain("f", "s"), sent)
	if listed, counted := len(fx.segments("f")), fx.Status("f").Archived; listed != 702 || counted != 701 {
		t.Errorf("got %d listed and %d inherited segments, want 702 and 701", listed, counted)
	}
}

// A fork costs the same however much a segment holds. A truncation costs one more query per 200 pages.
func TestCostOfForkAndTruncateBySegmentSize(t *testing.T) {
	for pages, want := range map[int]string{4: "fork 13, of half 15, truncate 12", 1_000: "fork 13, of half 15, truncate 14"} {
		fx, ctx := newStreamFixture(t), t.Context()
		fx.CreateTopic("a", topics.Config{})
		seg := fx.Status("a").Open[0]
		head := &record.Head{Segment: seg.ID, Epoch: seg.Epoch, Range: seg.Range}
		for range pages {
			refs := slices.Repeat([]record.Ref{{Kind: record.RefBatch, Object: "o", Count: 1, Bytes: 10}}, 32)
			fx.putRecords(&record.RefPage{Segment: seg.ID, First: head.Next, Refs: refs})
			head.Next, head.TailFirst, head.Bytes = head.Next+32, head.Next+32, head.Bytes+320
		}
		fx.putRecords(head)
		half := topics.Start{Kind: topics.StartOffset, Message: queue.MessageID{Offset: head.Next / 2}}
		got := fmt.Sprintf("fork %d, of half %d, truncate %d",
			fx.countCalls(func() { fx.Must(fx.Topics.Fork(ctx, "a", "all", latest())) }),
			fx.countCalls(func() { fx.Must(fx.Topics.Fork(ctx, "a", "half", half)) }),
			fx.countCalls(func() { fx.Must(fx.Topics.Truncate(ctx, "a", half)) }))
		if got != want || fx.Status("a").Bytes != head.Bytes/2 || fx.Status("half").Bytes != head.Bytes/2 {
			t.Errorf("%d pages: got calls %q, want %q; the halves have %d and %d bytes, want %d",
				pages, got, want, fx.Status("a").Bytes, fx.Status("half").Bytes, head.Bytes/2)
		}
	}
}

// The cuts of 5,000 segments of a terabyte each must fit into their records.
func TestWidestTopicCanBeForkedAndTruncated(t *testing.T) {
	fx, ctx := newStreamFixture(t), t.Context()
	fx.CreateTopic("a", topics.Config{MinSegments: queue.MaxSegments})
	var heads []meta.Record
	for _, seg := range fx.Status("a").Open {
		heads = append(heads, &record.Head{Segment: seg.ID, Epoch: seg.Epoch, Range: seg.Range, Next: 1e10, TailFirst: 1e10, Bytes: 1e12})
	}
	fx.putRecords(heads...)
	fork := fx.countCalls(func() { fx.Must(fx.Topics.Fork(ctx, "a", "f", latest())) })
	truncate := fx.countCalls(func() { fx.Must(fx.Topics.Truncate(ctx, "a", latest())) })
	if fork != 67 || truncate != 118 || fx.Status("f").Messages != 5e13 || fx.Status("a").Messages != 0 {
		t.Errorf("fork made %d calls and truncate %d, want 67 and 118; got %d and %d messages, want 5e13 and 0",
			fork, truncate, fx.Status("f").Messages, fx.Status("a").Messages)
	}
}

func TestForkGrowsToItsMinimum(t *testing.T) {
	fx := newStreamFixture(t)
	fx.CreateTopic("a", topics.Config{MinSegments: 40})
	fx.Must(fx.Topics.Fork(t.Context(), "a", "f", latest()))
	fx.Must(fx.Scale.Run(t.Context()))
	if n := len(fx.Status("f").Open); n != 40 {
		t.Errorf("got %d open segments, want 40", n)
	}
}

func TestListingTopicsCostsOneCall(t *testing.T) {
	fx, ctx := newStreamFixture(t), t.Context()
	var others []meta.Record
	for i := range 10_000 {
		others = append(others, &record.Name{Name: fmt.Sprintf("t%05d", i), Topic: fx.IDs.Topic()})
	}
	fx.putRecords(others...)
	fx.CreateTopic("first", topics.Config{})
	fx.Must(fx.Delay.Seal(ctx, "first", false))
	fx.Must(fx.Topics.Link(ctx, "t05000.link", "first"))
	fx.Must(fx.Topics.Rename(ctx, "first", "t05000.sealed", false))
	calls := fx.countCalls(func() {
		page, _, err := fx.Topics.List(ctx, "", "t05000", 1_000)
		fx.Must(err)
		if len(page) != 1_000 || page[0].Link != "t05000.sealed" || !page[1].Sealed || page[2].Sealed {
			t.Errorf("got %d names starting with %+v and %+v, want 1,000 starting with the link and its sealed topic", len(page), page[0], page[1])
		}
	})
	if calls != 1 {
		t.Errorf("got %d store calls, want 1", calls)
	}
}
