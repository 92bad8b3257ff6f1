package engine

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/logread"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

const defaultBodySize = 20

// streamFixture is a system that archives segments early and compacts into small objects.
type streamFixture struct {
	*testsys.System
	// bodySize is the size of the bodies that send produces, and sent is their number so far.
	bodySize, sent int
}

func newStreamFixture(t *testing.T) *streamFixture { return newStreamFixtureOn(t, testsys.Profile(t)) }

// newFullPageFixture turns off early rolls, so that each page has queue.RollRefs refs. It is for tests that count stored
// messages, which are freed a page at a time.
func newFullPageFixture(t *testing.T) *streamFixture {
	profile := testsys.Profile(t)
	profile.TuneForDynamoDB = false
	return newStreamFixtureOn(t, profile)
}

func newStreamFixtureOn(t *testing.T, profile system.Profile) *streamFixture {
	stores := teststore.New(t, teststore.Options{})
	deps := system.Deps{
		Profile: profile, After: testsys.SkipWaits(stores), KeepSealed: 4, Compact: compact.Tuning{TargetBytes: 2_000},
	}
	return &streamFixture{System: testsys.New(stores, deps), bodySize: defaultBodySize}
}

// processOn starts another process, on a wrapper of the metadata store.
func (fx *streamFixture) processOn(store meta.Store) *testsys.Process {
	return fx.NewProcess(testsys.WithMeta(store))
}

// errOf takes the results of a call and returns its error.
func errOf(results ...any) error { return teststore.LastError(results...) }

func latest() topics.Start           { return topics.Start{Kind: topics.StartLatest} }
func (m message) time() topics.Start { return topics.Start{Kind: topics.StartTime, Time: m.at} }
func (m message) position() topics.Start {
	return topics.Start{Kind: topics.StartMessage, Message: m.id}
}

// message is a message as a reader sees it.
type message struct {
	id        queue.MessageID
	key, body string
	at        queue.Millis
}

// send produces batches of three messages, a second apart. Their bodies count up.
func (fx *streamFixture) send(topic string, batches int) (out []message) {
	fx.T.Helper()
	for range batches {
		var msgs []produce.Message
		for range 3 {
			fx.sent++
			msgs = append(msgs, produce.Message{Key: fmt.Appendf(nil, "k%d", fx.sent%7), Body: fmt.Appendf(nil, "%0*d", fx.bodySize, fx.sent)})
		}
		out = append(out, fx.sendBatch(topic, msgs...)...)
	}
	return out
}

// sendBatch produces messages in one request, and then advances the clock by a second.
func (fx *streamFixture) sendBatch(topic string, msgs ...produce.Message) []message {
	fx.T.Helper()
	got := fx.Send(topic, msgs...)
	out := make([]message, len(msgs))
	for _, run := range got.Runs {
		for i, id := run.First, run.ID; i < run.First+run.Count; i, id.Offset = i+1, id.Offset+1 {
			out[i] = message{id, string(msgs[i].Key), string(msgs[i].Body), run.Visible}
		}
	}
	fx.Advance(time.Second)
	return out
}

// reshape splits a segment or merges two, depending on n, and then archives sealed segments.
func (fx *streamFixture) reshape(topic string, n int) {
	fx.T.Helper()
	ctx, open := fx.T.Context(), fx.Status(topic).Open
	if i := n / 2 % len(open); len(open) == 1 || len(open) < 4 && n%2 == 0 && open[i].Range.Hi-open[i].Range.Lo > 1 {
		middle := queue.Slot((open[i].Range.Lo + open[i].Range.Hi) / 2)
		fx.Must(fx.Scale.Split(ctx, scale.SplitRequest{Topic: topic, Segment: open[i].ID, At: []queue.Slot{middle}}))
	} else {
		i = max(i, 1)
		fx.Must(fx.Scale.Merge(ctx, scale.MergeRequest{Topic: topic, Segments: []queue.SegmentID{open[i-1].ID, open[i].ID}}))
	}
	fx.Must(fx.Catalog.Archive(ctx, fx.Status(topic).Map))
}

func (fx *streamFixture) decode(d logview.Delivery) (out []message) {
	fx.T.Helper()
	rd, err := batch.Open(d.Data)
	fx.Must(err)
	fx.Must(rd.Seek(int(d.First), d.Count))
	var rec batch.Record
	for id := (queue.MessageID{Segment: d.Segment, Offset: d.Offset}); rd.Next(&rec); id.Offset++ {
		out = append(out, message{id, string(rec.Key), string(rec.Body), d.Ref.VisibleAt()})
	}
	fx.Must(rd.Err())
	return out
}

// segments lists all segments of a topic, in small pages.
func (fx *streamFixture) segments(topic string) (out []*record.Segment) {
	fx.T.Helper()
	m, after := fx.Status(topic).Map, ""
	for {
		page, err := m.List(fx.T.Context(), after, 7, false)
		fx.Must(err)
		if len(page) == 0 {
			return out
		}
		out, after = append(out, page...), catalog.SortKey(page[len(page)-1])
	}
}

// read reads a topic as a log, in a new process. It checks that the end of each segment names the segment's successors.
func (fx *streamFixture) read(topic string) (out []message) {
	fx.T.Helper()
	reader, successors := fx.NewProcess(), make(map[queue.SegmentID][]queue.SegmentID)
	for _, seg := range fx.segments(topic) {
		for _, id := range seg.Predecessors {
			if next, known := successors[id]; known && !slices.Contains(next, seg.ID) {
				fx.T.Fatalf("%s: the end of segment %s names the successors %v, want %s among them", topic, id, next, seg.ID)
			}
		}
		for req := (logread.RecordsRequest{Topic: topic, Segment: seg.ID, Limit: 1000}); ; {
			got, err := reader.LogRead.Records(fx.T.Context(), req)
			fx.Must(err)
			for _, d := range got.Deliveries {
				out = append(out, fx.decode(d)...)
			}
			successors[seg.ID] = got.Successors
			if got.End || got.Next == req.Offset {
				break
			}
			req.Offset = got.Next
		}
	}
	return out
}

// drain consumes all messages of a subscription, which it creates with key ordering if needed. Every fifth claim is
// released instead of acked.
func (fx *streamFixture) drain(topic, sub string) (out []message) {
	fx.T.Helper()
	ctx := fx.T.Context()
	fx.Must(fx.Topics.CreateSubscription(ctx, topic, sub, topics.SubscriptionConfig{Ordering: record.OrderingKey}, topics.Start{}))
	for n := 1; ; n++ {
		got, err := fx.Consume.Claim(ctx, consume.ClaimRequest{Topic: topic, Subscription: sub, MaxMessages: 100})
		fx.Must(err)
		if len(got.Deliveries) == 0 {
			return out
		}
		if n%5 == 0 {
			fx.Must(fx.Consume.Release(ctx, topic, sub, testsys.Receipts(got), consume.ReleaseOptions{Uncounted: true}))
			continue
		}
		fx.Must(fx.Consume.Ack(ctx, topic, sub, testsys.Receipts(got)))
		for _, d := range got.Deliveries {
			out = append(out, fx.decode(d)...)
		}
	}
}

func byKey(msgs []message) map[string][]message {
	out := make(map[string][]message)
	for _, m := range msgs {
		out[m.key] = append(out[m.key], m)
	}
	return out
}

// wantSame checks that two lists have the same messages, in the same order within each key.
func (fx *streamFixture) wantSame(what string, got, want []message) {
	fx.T.Helper()
	if !maps.EqualFunc(byKey(got), byKey(want), slices.Equal) {
		fx.T.Fatalf("%s: got %d messages, want %d; unexpected: %.300s; missing: %.300s",
			what, len(got), len(want), joinIDs(without(got, want)), joinIDs(without(want, got)))
	}
}

func joinIDs(msgs []message) string {
	var out []string
	for _, m := range msgs {
		out = append(out, m.id.String())
	}
	return strings.Join(out, " ")
}

func without(all, excluded []message) []message {
	gone := make(map[queue.MessageID]bool)
	for _, m := range excluded {
		gone[m.id] = true
	}
	return slices.DeleteFunc(slices.Clone(all), func(m message) bool { return gone[m.id] })
}

// wantContents checks the messages in a topic's log, and the counts in its status.
func (fx *streamFixture) wantContents(topic string, want []message) {
	fx.T.Helper()
	fx.wantSame(topic, fx.read(topic), want)
	if st := fx.Status(topic); st.Messages != uint64(len(want)) || st.Bytes != uint64(len(want)*fx.bodySize) {
		fx.T.Fatalf("%s reports %d messages of %d bytes, want %d of %d", topic, st.Messages, st.Bytes, len(want), len(want)*fx.bodySize)
	}
}

// compactHours runs the compactor n times, advancing the clock past the grace period of an hour before each run.
func (fx *streamFixture) compactHours(n int) {
	fx.T.Helper()
	for range n {
		fx.Advance(queue.GracePeriod + time.Minute)
		fx.Must(fx.Compact.Run(fx.T.Context()))
		fx.Must(fx.Compact.Sweep(fx.T.Context()))
	}
}

// stored returns the number of messages whose refs have not been dropped.
func (fx *streamFixture) stored() (n int) {
	for _, item := range fx.Records.All() {
		var refs []record.Ref
		switch rec := item.Record.(type) {
		case *record.Head:
			refs = rec.Tail
		case *record.RefPage:
			refs = rec.Refs
		}
		for _, ref := range refs {
			if !ref.Dropped() {
				n += int(ref.Count)
			}
		}
	}
	return n
}

// audit checks that no data is lost or leaked, and that fsck finds nothing.
func (fx *streamFixture) audit() {
	fx.T.Helper()
	fx.Audit()
	if found := fx.Fsck(); len(found) > 0 {
		fx.T.Fatalf("fsck: %v", found)
	}
}
