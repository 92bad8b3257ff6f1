package streams

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/jobs/compact"
	"github.com/spillway-mq/spillway/internal/jobs/compact/compacttest"
	"github.com/spillway-mq/spillway/internal/jobs/fsck"
	"github.com/spillway-mq/spillway/internal/jobs/scale"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// rig is a system that archives segments early, on memory stores and under a clock that only the test moves.
type rig struct {
	*system.System
	t     *testing.T
	now   atomic.Int64
	store *memmeta.Store
	blob  *memblob.Store
	ids   *queue.IDs
	// size is that of bodies; sent counts them.
	size, sent int
}

func newRig(t *testing.T) *rig {
	r := &rig{t: t, store: memmeta.New(t), ids: queue.NewIDs(rand.NewChaCha8([32]byte{1})), size: 20}
	r.now.Store(time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC).UnixMilli())
	r.blob = memblob.New(t, r.clock, memblob.Options{IDs: r.ids})
	r.System = r.process(r.store)
	return r
}

func (r *rig) clock() time.Time     { return time.UnixMilli(r.now.Load()) }
func (r *rig) pass(d time.Duration) { r.now.Add(d.Milliseconds()) }

func (r *rig) process(store meta.Store) *system.System {
	return system.New(system.Deps{
		Meta: store, Blob: r.blob, IDs: r.ids, Clock: r.clock, KeepSealed: 4, Compact: compact.Tuning{TargetBytes: 2_000},
	})
}

// ok takes the results of a call, of which the last is its error.
func (r *rig) ok(results ...any) {
	r.t.Helper()
	if err := errOf(results...); err != nil {
		r.t.Fatal(err)
	}
}

func errOf(results ...any) error {
	err, _ := results[len(results)-1].(error)
	return err
}

func latest() topics.Start            { return topics.Start{Kind: topics.StartLatest} }
func (m message) time() topics.Start  { return topics.Start{Kind: topics.StartTime, Time: m.at} }
func (m message) place() topics.Start { return topics.Start{Kind: topics.StartMessage, Message: m.id} }

func (r *rig) create(name string, cfg topics.Config) {
	r.t.Helper()
	r.ok(r.Topics.Create(r.t.Context(), name, cfg))
}

func (r *rig) status(name string) topics.Status {
	r.t.Helper()
	st, err := r.Topics.Status(r.t.Context(), name)
	r.ok(err)
	return st
}

// message is what a reader learns of one. Bodies are in the order in which they were sent.
type message struct {
	id        queue.MessageID
	key, body string
	at        queue.Millis
}

// send makes calls of three messages, a second apart.
func (r *rig) send(topic string, calls int) (out []message) {
	r.t.Helper()
	for range calls {
		var msgs []produce.Message
		for range 3 {
			r.sent++
			msgs = append(msgs, produce.Message{Key: fmt.Appendf(nil, "k%d", r.sent%7), Body: fmt.Appendf(nil, "%0*d", r.size, r.sent)})
		}
		out = append(out, r.call(topic, msgs...)...)
	}
	return out
}

func (r *rig) call(topic string, msgs ...produce.Message) []message {
	r.t.Helper()
	got, err := r.Produce.Produce(r.t.Context(), produce.Request{Topic: topic, Messages: msgs})
	r.ok(err)
	out := make([]message, len(msgs))
	for _, run := range got.Runs {
		r.ok(run.Err)
		for i, id := run.First, run.ID; i < run.First+run.Count; i, id.Offset = i+1, id.Offset+1 {
			out[i] = message{id, string(msgs[i].Key), string(msgs[i].Body), run.Visible}
		}
	}
	r.pass(time.Second)
	return out
}

// reshape splits a segment or merges two, as n decides, and archives what can be.
func (r *rig) reshape(topic string, n int) {
	r.t.Helper()
	ctx, open := r.t.Context(), r.status(topic).Open
	if i := n / 2 % len(open); len(open) == 1 || len(open) < 4 && n%2 == 0 && open[i].Range.Hi-open[i].Range.Lo > 1 {
		middle := queue.Slot((open[i].Range.Lo + open[i].Range.Hi) / 2)
		r.ok(r.Scale.Split(ctx, scale.SplitRequest{Topic: topic, Segment: open[i].ID, At: []queue.Slot{middle}}))
	} else {
		i = max(i, 1)
		r.ok(r.Scale.Merge(ctx, scale.MergeRequest{Topic: topic, Segments: []queue.SegmentID{open[i-1].ID, open[i].ID}}))
	}
	r.ok(r.Topics.Archive(ctx, r.status(topic).Map))
}

func (r *rig) decode(d consume.Delivery) (out []message) {
	r.t.Helper()
	rd, err := batch.Open(d.Data)
	r.ok(err)
	r.ok(rd.Seek(int(d.First), d.Count))
	var rec batch.Record
	for id := (queue.MessageID{Segment: d.Segment, Offset: d.Offset}); rd.Next(&rec); id.Offset++ {
		out = append(out, message{id, string(rec.Key), string(rec.Body), d.Ref.VisibleAt()})
	}
	r.ok(rd.Err())
	return out
}

// segments lists all of a topic, in small pages.
func (r *rig) segments(topic string) (out []*record.Segment) {
	r.t.Helper()
	m, after := r.status(topic).Map, ""
	for {
		some, err := m.List(r.t.Context(), after, 7, false)
		if r.ok(err); len(some) == 0 {
			return out
		}
		out, after = append(out, some...), topics.SortKey(some[len(some)-1])
	}
}

// read reads a topic as a log, in a process without caches. The end of each segment must name those that succeed it.
func (r *rig) read(topic string) (out []message) {
	r.t.Helper()
	reader, named := r.process(r.store), make(map[queue.SegmentID][]queue.SegmentID)
	for _, seg := range r.segments(topic) {
		for _, id := range seg.Predecessors {
			if next, known := named[id]; known && !slices.Contains(next, seg.ID) {
				r.t.Fatalf("%s: the end of %s names %v, and not %s", topic, id, next, seg.ID)
			}
		}
		for req := (consume.RecordsRequest{Topic: topic, Segment: seg.ID, Limit: 1000}); ; {
			got, err := reader.Consume.Records(r.t.Context(), req)
			r.ok(err)
			for _, d := range got.Deliveries {
				out = append(out, r.decode(d)...)
			}
			if named[seg.ID] = got.Successors; got.End || got.Next == req.Offset {
				break
			}
			req.Offset = got.Next
		}
	}
	return out
}

// drain consumes what a subscription has, which it creates with order by key. Every fifth answer fails.
func (r *rig) drain(topic, sub string) (out []message) {
	r.t.Helper()
	ctx := r.t.Context()
	r.ok(r.Topics.CreateSubscription(ctx, topic, sub, topics.SubscriptionConfig{Ordering: record.OrderingKey}, topics.Start{}))
	for n := 1; ; n++ {
		got, err := r.Consume.Claim(ctx, consume.ClaimRequest{Topic: topic, Subscription: sub, MaxMessages: 100})
		if r.ok(err); len(got.Deliveries) == 0 {
			return out
		}
		if n%5 == 0 {
			r.ok(r.Consume.Release(ctx, topic, sub, receipts(got), consume.ReleaseOptions{Uncounted: true}))
			continue
		}
		r.ok(r.Consume.Ack(ctx, topic, sub, receipts(got)))
		for _, d := range got.Deliveries {
			out = append(out, r.decode(d)...)
		}
	}
}

func receipts(got consume.Claimed) (out []queue.Receipt) {
	for _, d := range got.Deliveries {
		out = append(out, queue.Receipt{Segment: d.Segment, Claim: d.Claim, Lo: d.Offset, Hi: d.Offset + queue.Offset(d.Count)})
	}
	return out
}

func byKey(msgs []message) map[string][]message {
	out := make(map[string][]message)
	for _, m := range msgs {
		out[m.key] = append(out[m.key], m)
	}
	return out
}

// same holds that two lists have the same messages, those of each key in the same order.
func (r *rig) same(what string, got, want []message) {
	r.t.Helper()
	if !maps.EqualFunc(byKey(got), byKey(want), slices.Equal) {
		r.t.Fatalf("%s: %d messages, want %d; only there: %.300s; missing: %.300s", what, len(got), len(want), short(without(got, want)), short(without(want, got)))
	}
}

func short(msgs []message) string {
	var out []string
	for _, m := range msgs {
		out = append(out, m.id.String())
	}
	return strings.Join(out, " ")
}

func without(all, some []message) []message {
	gone := make(map[queue.MessageID]bool)
	for _, m := range some {
		gone[m.id] = true
	}
	return slices.DeleteFunc(slices.Clone(all), func(m message) bool { return gone[m.id] })
}

// holds checks what a topic gives readers and says of itself.
func (r *rig) holds(topic string, want []message) {
	r.t.Helper()
	r.same(topic, r.read(topic), want)
	if st := r.status(topic); st.Messages != uint64(len(want)) || st.Bytes != uint64(len(want)*r.size) {
		r.t.Fatalf("%s counts %d messages of %d bytes, and has %d of %d", topic, st.Messages, st.Bytes, len(want), len(want)*r.size)
	}
}

// hours lets the compactor work once an hour.
func (r *rig) hours(n int) {
	r.t.Helper()
	for range n {
		r.pass(queue.GracePeriod + time.Minute)
		r.ok(r.Compact.Run(r.t.Context()))
		r.ok(r.Compact.Sweep(r.t.Context()))
	}
}

// stored counts the messages that refs have bytes for.
func (r *rig) stored() (n int) {
	for _, item := range r.store.All() {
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

// audit holds that what can be reached is there and nothing else is.
func (r *rig) audit() {
	r.t.Helper()
	page, err := r.blob.List(r.t.Context(), "", "", queue.MaxPageSize)
	r.ok(err)
	var keys []string
	for _, o := range page.Objects {
		keys = append(keys, o.Key)
	}
	if found := compacttest.Audit(r.store.All(), keys, queue.MillisOf(r.clock())); len(found.Lost)+len(found.Leaked) > 0 {
		r.t.Fatalf("%.1500s", fmt.Sprintf("%+v", found))
	}
	if found := r.fsck(); len(found) > 0 {
		r.t.Fatalf("fsck: %v", found)
	}
}

type findings []string

func (all *findings) Found(f *fsck.Finding) error { *all = append(*all, f.Text); return nil }
func (*findings) Progress(*fsck.Summary) error    { return nil }

func (r *rig) fsck() (found findings) {
	r.t.Helper()
	r.ok(r.Check(r.t.Context(), r.store, nil, fsck.Options{}, &found))
	return found
}
