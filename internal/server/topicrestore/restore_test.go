package topicrestore_test

import (
	"context"
	"fmt"
	"io"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/delay"
	"github.com/spillway-mq/spillway/internal/features/readers"
	"github.com/spillway-mq/spillway/internal/server/topicrestore"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

var delaysAllowed = topics.Config{Delays: record.DelaysAllowed, MaxDelay: 100 * time.Hour, DedupWindow: time.Hour}

func TestBodiesOfEverySizeOutliveTheRemovalOfTheOriginal(t *testing.T) {
	testsys.EachProfile(t, func(t *testing.T) {
		f := newFixture(t)
		config := delaysAllowed
		config.MinSegments = 2
		f.CreateTopic(topic, config)
		f.Subscribe(topic, "all", topics.SubscriptionConfig{Ordering: record.OrderingKey})
		f.send("merged", 300)
		f.compact()
		for _, later := range []time.Duration{0, 48 * time.Hour} {
			for i, size := range []int{0, 100, 20 << 10, 900 << 10} {
				f.Send(topic, produce.Message{Key: []byte("sent"), Body: filled(size, byte(i)), Delay: later, HasDelay: true, TTL: 400 * time.Hour})
				f.Advance(time.Second)
			}
			for i, size := range []int{0, 1, 9 << 20} {
				f.upload(filled(size, byte(i)), produce.Reference{Key: []byte("uploaded"), Headers: map[string]string{"a": "b"}, Delay: later, HasDelay: true})
				f.Advance(time.Second)
			}
			// These keys are in different segments, of which one gets a small run of the large batch.
			f.upload(encodeBatch(t,
				batch.Record{Key: []byte("k1"), Body: filled(5<<20, 1), Delay: later, HasDelay: true},
				batch.Record{Key: []byte("k2"), Body: filled(4<<20, 2), Delay: later, HasDelay: true},
				batch.Record{Key: []byte("a"), Body: filled(10, 3), Delay: later, HasDelay: true},
			), produce.Reference{Batch: true})
		}
		f.lose()
		report := f.restore()
		if report.Stored != 310 || report.Delayed != 10 || report.Lost != 0 {
			t.Errorf("report = %+v", report)
		}
		f.wantClean()
		f.Advance(8 * 24 * time.Hour)
		f.compact()
		f.wantClean()
		f.wantSameDeliveries("all", 320)

		f.Must(f.Topics.Delete(t.Context(), topic))
		f.compact()
		if left := f.ObjectKeys(); len(left) > 0 {
			t.Errorf("the deletion of the restored topic leaves %v", left)
		}
	})
}

func TestSubscriptionsReturnPausedAtTheirPositions(t *testing.T) {
	testsys.EachProfile(t, func(t *testing.T) {
		f := newFixture(t, func(d *system.Deps) { d.MaxCursorBytes = 256 })
		f.CreateTopic("dead", topics.Config{})
		f.CreateTopic(topic, topics.Config{MaxBacklogBytes: 1 << 30, Attributes: map[string]string{"team": "shop"}})
		odd, err := queue.ParseFilter([]string{"parity=1"})
		f.Must(err)
		for name, config := range map[string]topics.SubscriptionConfig{
			"plain":    {MaxDeliveries: 5, DeadLetterTopic: "dead", AdvisorySettings: record.AdvisorySettings{MaxLatency: time.Hour}},
			"ordered":  {Ordering: record.OrderingKey},
			"filtered": {Filter: odd},
			"sqs":      {SQS: &record.SQSQueue{Tags: map[string]string{"a": "b"}}},
		} {
			f.Subscribe(topic, name, config)
		}
		f.send("old", 120)
		for _, name := range []string{"plain", "ordered"} {
			for i := range 60 { // a third each is acknowledged, released and left in flight
				receipts := testsys.Receipts(f.Claim(topic, name, 1))
				if len(receipts) > 0 && i%3 == 0 {
					f.Ack(topic, name, receipts...)
				} else if len(receipts) > 0 && i%3 == 1 {
					f.Must(f.Consume.Release(t.Context(), topic, name, receipts, consume.ReleaseOptions{Delay: time.Minute, HasDelay: true}))
				}
			}
		}
		f.SplitSegment(f.Topic(topic).Open[0])
		f.Must(f.Topics.CreateSubscription(t.Context(), topic, "late", topics.SubscriptionConfig{}, topics.Start{Kind: topics.StartLatest}))
		f.send("new", 10)
		before := f.Topic(topic)
		f.lose()
		if !slices.ContainsFunc(f.records.All(), func(item meta.Item) bool { return item.Record.Kind() == meta.KindLeafDue }) {
			t.Fatal("no cursor has leaves")
		}

		report := f.restore()
		after := f.Topic(topic)
		if !reflect.DeepEqual(after.Topic.Config, before.Topic.Config) {
			t.Errorf("config = %+v, want %+v", after.Topic.Config, before.Topic.Config)
		}
		if slices.ContainsFunc(after.Segments, func(seg *record.Segment) bool { return before.HasSegment(seg.ID) }) {
			t.Error("a segment has kept its ID, so message IDs are used twice")
		}
		f.Advance(time.Hour)
		want := map[string]int{"plain": 110, "ordered": 126, "filtered": 65, "sqs": 130, "late": 10}
		for _, sub := range report.Subscriptions {
			if got, want := after.Subscriptions[sub.Name], before.Subscriptions[sub.Name]; !reflect.DeepEqual(got.SubscriptionConfig, want.SubscriptionConfig) {
				t.Errorf("%s: got %+v, want the config of %+v", sub.Name, got, want)
			}
			if claimed := f.Claim(topic, sub.Name, 10); !claimed.Paused || len(claimed.Deliveries) > 0 {
				t.Errorf("%s is not paused", sub.Name)
			}
			if int(sub.Unfinished) != want[sub.Name] {
				t.Errorf("%s: the report announces %d messages, want %d", sub.Name, sub.Unfinished, want[sub.Name])
			}
			f.wantSameDeliveries(sub.Name, want[sub.Name])
			delete(want, sub.Name)
		}
		if len(want) > 0 {
			t.Errorf("the report lacks %v", want)
		}
		f.wantClean()
	})
}

func TestDelayedMessagesKeepTheirIDsAndNames(t *testing.T) {
	f := newFixture(t)
	ctx := t.Context()
	f.CreateTopic(topic, delaysAllowed)
	f.Subscribe(topic, "all", topics.SubscriptionConfig{})
	later := func(name string) produce.Message {
		return produce.Message{Key: []byte("k"), Body: []byte(name), DedupID: name, Delay: 10 * time.Hour, HasDelay: true}
	}
	f.Send(topic, later("purged"))
	f.Must(f.Delay.Purge(ctx, topic))
	f.Send(topic, later("kept"), later("cancelled"), later("edited"), later("replaced"))
	f.upload([]byte("upload"), produce.Reference{DedupID: "uploaded", Delay: 10 * time.Hour, HasDelay: true})
	f.Must(f.Named.Cancel(ctx, topic, "cancelled", nil, ""))
	edited, err := f.Named.Get(ctx, topic, "edited", nil, nil)
	f.Must(err)
	f.Must(f.Delay.Edit(ctx, topic, edited.ID, delay.Edit{Delay: new(20 * time.Hour)}))
	f.Must(f.Named.Replace(ctx, topic, later("replaced"), ""))
	want, _, err := f.Delay.List(ctx, topic, delay.ListOptions{Limit: 100})
	f.Must(err)
	f.lose()

	if report := f.restore(); report.Delayed != 4 {
		t.Errorf("the report has %d delayed messages, want 4", report.Delayed)
	}
	got, _, err := f.Delay.List(ctx, topic, delay.ListOptions{Limit: 100})
	f.Must(err)
	for i := range min(len(got), len(want)) {
		want[i].Version = got[i].Version // a restore may rewrite a message, which changes its version
	}
	if fmt.Sprint(got) != fmt.Sprint(want) {
		t.Errorf("List = %+v\nwant %+v", got, want)
	}
	for _, m := range got {
		f.Must(f.Delay.Edit(ctx, topic, m.ID, delay.Edit{Delay: new(m.Visible.Sub(m.Created)), IfVersion: m.Version}))
	}
	for _, name := range []string{"kept", "edited", "replaced", "uploaded"} {
		named, err := f.Named.Get(ctx, topic, name, nil, nil)
		f.Must(err)
		f.Must(f.Delay.Get(ctx, topic, named.ID))
	}
	if !f.Send(topic, later("kept")).Runs[0].Duplicate {
		t.Error("the name of a restored message suppresses no duplicate")
	}
	f.Advance(21 * time.Hour)
	f.wantSameDeliveries("all", 4)
	f.compact()
	f.Audit()
	f.Must(f.Topics.Delete(ctx, topic))
	f.compact()
	f.Audit() // the cancelled and edited messages of an entry must not keep its new object
}

func TestForkReturnsWithWhatItInherited(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic(topic, topics.Config{})
	f.send("truncated", 3)
	f.Must(f.Topics.Truncate(t.Context(), topic, topics.Start{Kind: topics.StartLatest}))
	sent := f.Send(topic, produce.Message{Body: []byte("inherited"), Key: []byte("k")}, produce.Message{Body: []byte("the parent's"), Key: []byte("k")})
	f.Must(f.Topics.Rename(t.Context(), topic, "parent", false))
	first := sent.Runs[0].ID
	f.Must(f.Topics.Fork(t.Context(), "parent", topic, topics.Start{Kind: topics.StartCut, Cut: map[queue.SegmentID]queue.Offset{first.Segment: first.Offset + 1}}))
	f.Must(f.Topics.CreateSubscription(t.Context(), topic, "all", topics.SubscriptionConfig{}, topics.Start{Kind: topics.StartEarliest}))
	f.send("own", 2)
	f.lose()
	f.Must(f.Topics.Delete(t.Context(), "parent"))

	f.restore()
	f.compact()
	f.wantClean()
	f.Audit()
	f.wantSameDeliveries("all", 3)
}

func TestReaderGroupContinuesAtItsCheckpoints(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic(topic, topics.Config{MinSegments: 4})
	f.send("m", 70)
	join := func() readers.Assignment {
		got, err := f.Readers.Join(t.Context(), readers.JoinRequest{
			Topic: topic, Group: "audit", Member: "one", Lease: time.Minute, Start: topics.Start{Kind: topics.StartEarliest},
		})
		f.Must(err)
		return got
	}
	bySlots := func(positions []record.SegmentLease) map[queue.SlotRange]queue.Offset {
		out := make(map[queue.SlotRange]queue.Offset)
		for _, p := range positions {
			out[f.Topic(topic).Segment(p.Segment).Range] = p.Offset
		}
		return out
	}
	joined := join()
	checkpoint := readers.Report{Topic: readers.Topic{Name: topic, ID: joined.Topic}, Group: "audit", Member: "one", Epoch: joined.Epoch}
	for _, grant := range joined.Segments {
		heads, err := f.Catalog.Heads(t.Context(), f.Topic(topic), []*record.Segment{f.Topic(topic).Segment(grant.Segment)})
		f.Must(err)
		grant.Offset = heads[0].Next / 2
		checkpoint.Positions = append(checkpoint.Positions, grant.SegmentLease)
	}
	f.Must(f.Readers.Checkpoint(t.Context(), checkpoint))
	want := bySlots(checkpoint.Positions)
	f.lose()

	f.restore()
	var positions []record.SegmentLease
	for _, grant := range join().Segments {
		positions = append(positions, grant.SegmentLease)
	}
	if got := bySlots(positions); len(got) != 4 || !reflect.DeepEqual(got, want) {
		t.Errorf("positions = %v, want %v", got, want)
	}
}

func TestSchedulesWaitForAResumedSubscription(t *testing.T) {
	const schedules = 45 // more than one transaction holds
	f := newFixture(t)
	f.CreateTopic(topic, topics.Config{})
	f.Subscribe(topic, "all", topics.SubscriptionConfig{})
	for i := range schedules {
		f.Must(f.Schedules.Put(t.Context(), topic, fmt.Sprint("s", i), record.Timing{Interval: time.Hour}, record.ScheduledMessage{Body: []byte("tick")}))
	}
	f.lose()
	f.restore()
	wantAppended := func(want int) {
		t.Helper()
		f.Advance(time.Hour)
		if got, err := f.Schedules.Run(t.Context()); err != nil || got.Appended != want {
			t.Errorf("Run = %+v, %v, want %d messages", got, err, want)
		}
	}
	wantAppended(0)
	wantAppended(0)
	f.resume(topic, "all")
	wantAppended(schedules)
	f.Must(f.Topics.PauseSubscription(t.Context(), topic, "all", true))
	wantAppended(schedules)
	f.wantClean()
}

func TestRetentionThatWouldDropRestoredMessagesIsLifted(t *testing.T) {
	const day = 24 * time.Hour
	for name, c := range map[string]struct {
		limits, lifted record.Retention
		elapsed        time.Duration
	}{
		"ample":           {limits: record.Retention{Age: 4 * day, Bytes: 1 << 30}, elapsed: day},
		"age has passed":  {limits: record.Retention{Age: 4 * day, Bytes: 1 << 30}, elapsed: 5 * day, lifted: record.Retention{Age: 4 * day}},
		"age passes soon": {limits: record.Retention{Age: 4 * day}, elapsed: 3*day + time.Hour, lifted: record.Retention{Age: 4 * day}},
		"size is reached": {limits: record.Retention{Age: 4 * day, Bytes: 1e6}, lifted: record.Retention{Bytes: 1e6}},
	} {
		t.Run(name, func(t *testing.T) {
			testsys.EachProfile(t, func(t *testing.T) {
				f := newFixture(t)
				f.CreateTopic(topic, topics.Config{Retention: c.limits})
				f.Subscribe(topic, "all", topics.SubscriptionConfig{})
				f.send("too old at the time of the copy", 3)
				f.Advance(4*day + time.Second)
				f.send(strings.Repeat("kept", 50_000), 5)
				f.lose()
				f.Advance(c.elapsed)

				if report := f.restore(); report.Lifted != c.lifted || report.Stored != 5 {
					t.Errorf("lifted %+v and restored %d messages, want %+v and 5", report.Lifted, report.Stored, c.lifted)
				}
				want := record.Retention{Age: c.limits.Age - c.lifted.Age, Bytes: c.limits.Bytes - c.lifted.Bytes}
				if got := f.Topic(topic).Topic.Config.Retention; got != want {
					t.Errorf("retention = %+v, want %+v", got, want)
				}
				f.compact()
				f.resume(topic, "all")
				if got := f.drain(topic, "all"); len(got) != 5 {
					t.Errorf("delivered %q, want the 5 kept messages", got)
				}
				f.wantClean()
			})
		})
	}
}

func TestSealAndFenceReturn(t *testing.T) {
	for code, closeTopic := range map[queue.Kind]func(*fixture){
		queue.KindSealed: func(f *fixture) { f.Must(f.Delay.Seal(t.Context(), topic, false)) },
		queue.KindFenced: func(f *fixture) { f.Must(f.Topics.Fence(t.Context(), topic, "writer", nil)) },
	} {
		f := newFixture(t)
		f.CreateTopic(topic, topics.Config{})
		f.Subscribe(topic, "all", topics.SubscriptionConfig{})
		f.send("m", 3)
		closeTopic(f)
		f.lose()
		f.restore()
		if _, err := f.TrySend(produce.Request{Topic: topic, Messages: []produce.Message{{}}}); !queue.Is(err, code) {
			t.Errorf("a send fails with %v, want %s", err, code)
		}
		f.wantSameDeliveries("all", 3)
		f.wantClean()
	}
}

func TestMissingBodiesAndPagesAreSkippedOnlyIfAllowed(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic(topic, delaysAllowed)
	f.Subscribe(topic, "all", topics.SubscriptionConfig{})
	f.send("in the missing page", queue.RollRefs)
	f.Send(topic, produce.Message{Body: filled(20<<10, 1)})
	f.upload([]byte("missing"), produce.Reference{})
	f.upload([]byte("missing"), produce.Reference{Delay: time.Minute, HasDelay: true})
	f.send("intact", 2)
	page := record.PageKey(f.Topic(topic).Open[0].ID, 0)
	f.lose()
	f.Must(f.records.Get(t.Context(), page))
	f.Must(f.records.Apply(t.Context(), meta.Delete{Key: page}))
	f.Must(f.objects.Delete(t.Context(), f.ObjectKeys()...))

	for _, dryRun := range []bool{true, false} {
		plan := noFaults()
		_, err := f.try(plan, topicrestore.Request{DryRun: dryRun})
		want := fmt.Sprintf("%d of its %d messages cannot be restored: objects such as ", queue.RollRefs+3, queue.RollRefs+5)
		if !queue.Is(err, queue.KindCorrupt) || !strings.Contains(err.Error(), want) || !strings.HasSuffix(err.Error(), "with the other 2") {
			t.Fatalf("without AllowMissing, the restore returned %v", err)
		}
		if slices.ContainsFunc(plan.Calls(), func(call fault.Call) bool { return call.Write }) {
			t.Errorf("the refused restore has written:\n%s", plan.Trace())
		}
	}
	for _, dryRun := range []bool{true, false, false} { // the last call only reports
		report, err := f.try(noFaults(), topicrestore.Request{AllowMissing: true, DryRun: dryRun})
		f.Must(err)
		if report.Lost != queue.RollRefs+3 || report.Stored != 2 || report.Delayed != 0 || report.Subscriptions[0].Unfinished != 2 {
			t.Fatalf("got %+v, want %d lost and 2 restored messages", report, queue.RollRefs+3)
		}
	}
	f.resume(topic, "all")
	f.Advance(time.Hour)
	if got := f.drain(topic, "all"); len(got) != 2 {
		t.Errorf("delivered %q, want the 2 intact messages", got)
	}
	f.wantClean()
}

func TestSubscriptionsCountOnlyWhatComesBack(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic(topic, topics.Config{})
	finished := map[string][]int{"behind": nil, "past": {0, 1, 2}, "with-gap": {1}, "done": {0, 1, 2, 3}}
	for name := range finished {
		f.Subscribe(topic, name, topics.SubscriptionConfig{})
	}
	f.upload([]byte("missing"), produce.Reference{})
	f.upload([]byte("missing"), produce.Reference{})
	gone := f.ObjectKeys()
	f.upload([]byte("kept"), produce.Reference{})
	f.upload([]byte("kept"), produce.Reference{})
	for name, offsets := range finished {
		for offset := range 4 {
			if receipts := testsys.Receipts(f.Claim(topic, name, 1)); slices.Contains(offsets, offset) {
				f.Ack(topic, name, receipts...)
			}
		}
	}
	f.lose()
	f.Must(f.objects.Delete(t.Context(), gone...))

	objects := &headsOnly{Objects: f.objects}
	planned, err := topicrestore.Restore(t.Context(), topicrestore.Source{Records: f.records, Objects: objects}, topicrestore.Target{System: f.System.System},
		topicrestore.Request{Topic: topic, At: f.at, AllowMissing: true, DryRun: true})
	f.Must(err)
	if heads, downloads := objects.heads.Load(), objects.downloads.Load(); heads != 4 || downloads != 0 {
		t.Errorf("the dry run has looked up %d objects and downloaded %d, want 4 and 0", heads, downloads)
	}
	report, err := f.try(noFaults(), topicrestore.Request{AllowMissing: true})
	f.Must(err)
	if !reflect.DeepEqual(planned, report) {
		t.Errorf("the dry run reported %+v, and the restore %+v", planned, report)
	}
	want := []topicrestore.Subscription{
		{Name: "behind", Unfinished: 2, InFlight: 2},
		{Name: "done"},
		{Name: "past", Unfinished: 1, InFlight: 1},
		{Name: "with-gap", Unfinished: 2, InFlight: 2, UpperBound: true},
	}
	if report.Stored != 2 || report.Bytes != 8 || report.Lost != 2 || !reflect.DeepEqual(report.Subscriptions, want) {
		t.Errorf("got %+v, want 2 messages of 8 bytes, and %+v", report, want)
	}
}

// headsOnly counts the requests for objects, and serves only those for their metadata.
type headsOnly struct {
	topicrestore.Objects
	heads, downloads atomic.Int64
}

func (o *headsOnly) Head(ctx context.Context, key string) (blob.Info, error) {
	o.heads.Add(1)
	return o.Objects.Head(ctx, key)
}

func (o *headsOnly) Get(context.Context, string, blob.Span, []byte) ([]byte, error) {
	o.downloads.Add(1)
	return nil, io.ErrUnexpectedEOF
}

func (o *headsOnly) Open(context.Context, string, blob.Span) (io.ReadCloser, blob.Info, error) {
	o.downloads.Add(1)
	return nil, blob.Info{}, io.ErrUnexpectedEOF
}

func TestDamagedBodyIsFoundWhileItIsCopied(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic(topic, topics.Config{})
	f.Subscribe(topic, "all", topics.SubscriptionConfig{})
	f.upload([]byte("kept"), produce.Reference{})
	damaged := f.Objects.Clone()
	f.upload([]byte("intact"), produce.Reference{})
	for _, key := range f.ObjectKeys() {
		if _, err := damaged.Head(t.Context(), key); err != nil {
			f.Must(damaged.Put(t.Context(), key, strings.NewReader("broken"), blob.Expected{Size: 6}))
		}
	}
	f.lose()
	f.objects = damaged

	if _, err := f.try(noFaults(), topicrestore.Request{}); !queue.Is(err, queue.KindCorrupt) {
		t.Fatalf("without AllowMissing, the restore returned %v", err)
	}
	report, err := f.try(noFaults(), topicrestore.Request{AllowMissing: true})
	f.Must(err)
	if want := (topicrestore.Subscription{Name: "all", Unfinished: 1, UpperBound: true}); report.Stored != 1 || report.Bytes != 4 || report.Lost != 1 ||
		!reflect.DeepEqual(report.Subscriptions[0], want) {
		t.Errorf("got %+v, want 1 message of 4 bytes, and %+v", report, want)
	}
}

func TestReportNamesWhatTheTopicLacks(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic(topic, topics.Config{})
	for _, name := range []string{"deleted", "renamed"} {
		f.CreateTopic(name, topics.Config{})
		f.Subscribe(topic, name, topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: name})
		f.Must(f.Topics.Link(t.Context(), "link-"+name, topic))
	}
	f.lose()
	f.Must(f.Topics.Delete(t.Context(), "deleted"))
	f.Must(f.Topics.Unlink(t.Context(), "link-deleted"))
	f.Must(f.Topics.Rename(t.Context(), "renamed", "other", false))

	report := f.restore()
	if got := fmt.Sprint(report.Subscriptions[0].MissingTopics, report.Subscriptions[1].MissingTopics, report.MissingLinks); got != "[deleted] [] [link-deleted]" {
		t.Errorf("missing: %s", got)
	}
	if f.Topic("link-renamed").ID() != f.Topic(topic).ID() {
		t.Error("the remaining link does not lead to the restored topic")
	}
}

func TestRequestsThatWriteNothing(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic(topic, topics.Config{})
	f.CreateTopic("other", topics.Config{})
	f.Must(f.Topics.Link(t.Context(), "link", topic))
	f.send("m", 3)
	f.lose()
	before := f.Records.All()
	for name, c := range map[string]struct {
		req  topicrestore.Request
		want string
	}{
		"dry run":       {topicrestore.Request{DryRun: true}, ""},
		"name in use":   {topicrestore.Request{Topic: "other"}, "the name other is in use, and a restore replaces nothing; choose another name with --as NEW"},
		"name of link":  {topicrestore.Request{As: "link"}, "the name link is in use"},
		"unknown topic": {topicrestore.Request{Topic: "order"}, "These topics existed then, and do not now: orders"},
		"link":          {topicrestore.Request{Topic: "link", As: "new"}, "link was a link to the topic orders"},
		"invalid name":  {topicrestore.Request{As: "a b"}, "--as: "},
	} {
		report, err := f.try(noFaults(), c.req)
		if c.want == "" && (err != nil || report.Stored != 3) || c.want != "" && (err == nil || !strings.Contains(err.Error(), c.want)) {
			t.Errorf("%s: %+v, %v, want %q", name, report, err, c.want)
		}
	}
	if !reflect.DeepEqual(f.Records.All(), before) || len(f.ObjectKeys()) > 0 {
		t.Error("the deployment was changed")
	}
}

func TestRestoreBesideTheOriginalChangesNeitherItNorTheCopy(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic(topic, delaysAllowed)
	f.Subscribe(topic, "all", topics.SubscriptionConfig{})
	f.send("m", 40)
	f.upload([]byte("upload"), produce.Reference{DedupID: "name", Delay: time.Hour, HasDelay: true})
	f.backUp()
	before := f.Records.All()

	f.Must(f.try(noFaults(), topicrestore.Request{As: "again"}))
	for _, item := range before {
		if now, err := f.Records.Get(t.Context(), item.Record.Key()); err != nil || !reflect.DeepEqual(now, item) {
			t.Errorf("%s was changed: %v", item.Record.Key(), err)
		}
	}
	if !reflect.DeepEqual(f.records.All(), before) {
		t.Error("the copy was changed")
	}
	plan := noFaults()
	if report, err := f.try(plan, topicrestore.Request{As: "again"}); err != nil || !report.Repeated {
		t.Errorf("the repeated restore returned %+v, %v", report, err)
	}
	if slices.ContainsFunc(plan.Calls(), func(call fault.Call) bool { return call.Write }) {
		t.Errorf("the repeated restore has written:\n%s", plan.Trace())
	}

	// A topic that is deleted again can be restored again.
	first := f.Topic("again").ID()
	f.Must(f.Topics.Delete(t.Context(), "again"))
	f.Must(f.try(noFaults(), topicrestore.Request{As: "again"}))
	f.Restart()
	if f.Topic("again").ID() == first {
		t.Error("the second restore has the ID of the first")
	}
	f.compact()
	f.Audit()
}
