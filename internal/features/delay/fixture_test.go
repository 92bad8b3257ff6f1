package delay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/longpoll"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/lib/notify"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

const topicName = "orders"

// fixture is a delay service and one topic on memory stores. The clock only moves when the test advances it.
type fixture struct {
	*Service
	stores *teststore.Stores
	// writer is the store that the fixture puts entries through.
	writer meta.Store
	// hub receives the signals of the fixture's own service.
	hub *notify.Hub
}

// in returns the time that is the given number of seconds from now.
func (f *fixture) in(seconds int) queue.Millis {
	return f.stores.Millis().Add(time.Duration(seconds) * time.Second)
}

func newFixture(t teststore.TB, cfg topics.Config) *fixture {
	t.Helper()
	stores := teststore.New(t, teststore.Options{})
	f := &fixture{stores: stores, writer: stores.Records, hub: notify.NewHub()}
	f.Service = f.serviceOn(meta.Observe(stores.Meta, longpoll.Listener(f.hub, stores.Now)), stores.Blob)
	if _, _, err := f.Topics.Create(t.Context(), topicName, cfg); err != nil {
		t.Fatal(err)
	}
	return f
}

func delayedTopic(segments int) topics.Config {
	return topics.Config{DefaultDelay: time.Minute, MaxDelay: time.Hour, MinSegments: segments}
}

// serviceOn returns the service of another process, on the given stores.
func (f *fixture) serviceOn(m meta.Store, b blob.Store) *Service {
	ids := f.stores.IDs
	c := catalog.New(catalog.Deps{Meta: m, IDs: ids, Clock: f.stores.Now})
	return New(Deps{
		Meta: m, Blob: b, IDs: ids, Clock: f.stores.Now,
		Log:     segment.New(segment.Deps{Meta: m, Blob: b, IDs: ids, Clock: f.stores.Now}),
		Catalog: c,
		Topics:  topics.New(topics.Deps{Catalog: c, Meta: m, IDs: ids, Clock: f.stores.Now}),
	})
}

// newService returns the service of another process, on the bare stores.
func (f *fixture) newService() *Service { return f.serviceOn(f.stores.Records, f.stores.Objects) }

func (f *fixture) open(t teststore.TB) *catalog.Map {
	t.Helper()
	m, err := f.Catalog.Reload(t.Context(), topicName)
	if err != nil {
		t.Fatal(err)
	}
	return m
}

func (f *fixture) promote(t teststore.TB) (int, queue.Millis) {
	t.Helper()
	n, next, err := f.Promote(t.Context(), f.open(t), f.stores.Millis(), all)
	if err != nil {
		t.Fatalf("promote: %v", err)
	}
	return n, next
}

// entrySpec describes an entry to put.
type entrySpec struct {
	visible, expires queue.Millis
	// slots are the slots of the messages, in ascending order. The bodies are "<name>-<index>".
	slots []queue.Slot
	name  string
	// noSizes leaves Sizes out.
	noSizes bool
}

// spread returns n slots that are spread evenly over the ring.
func spread(n int) []queue.Slot {
	out := make([]queue.Slot, n)
	for i := range out {
		out[i] = queue.Slot(i * queue.Slots / n)
	}
	return out
}

// put puts an entry as package produce does, and returns the ids of its messages.
func (f *fixture) put(t teststore.TB, g entrySpec) []queue.DelayedID {
	t.Helper()
	if g.slots == nil {
		g.slots = []queue.Slot{7}
	}
	m := f.open(t)
	enc := batch.NewEncoder(batch.Options{})
	d := &record.Delayed{Topic: m.ID(), Visible: g.visible, ID: f.IDs.Entry(), Slots: g.slots}
	d.Shard = record.DelayShard(d.ID, m.Topic.DelayShards)
	var ids []queue.DelayedID
	total := 0
	for i, slot := range g.slots {
		body := fmt.Sprintf("%s-%d", g.name, i)
		headers, _ := batch.MakeHeaders(map[string]string{"kind": "test"})
		rec := batch.Record{Slot: slot, Key: []byte(body), Body: []byte(body), Headers: headers}
		if g.expires != 0 {
			rec.TTL = g.expires.Sub(f.stores.Millis())
		}
		if err := enc.Add(&rec); err != nil {
			t.Fatal(err)
		}
		total += len(body)
		d.Sizes = append(d.Sizes, uint32(len(body)))
		ids = append(ids, queue.DelayedID{Visible: d.Visible, Entry: d.ID, Index: uint32(i)})
	}
	if g.noSizes {
		d.Sizes = nil
	}
	nonce := f.IDs.Nonce()
	data, err := enc.Finish(nil, nonce)
	if err != nil {
		t.Fatal(err)
	}
	h, _ := batch.ParseHeader(data)
	key, err := f.stores.Objects.Create(t.Context(), blob.PrefixBatches, data)
	if err != nil {
		t.Fatal(err)
	}
	d.Ref = record.Ref{
		Kind: record.RefBatch, ID: nonce, Object: key, Len: int64(len(data)), Count: uint32(len(g.slots)),
		Prefix: uint32(h.PrefixLen()), CRC: h.CRC, HasCRC: true, Created: f.stores.Millis(), Visible: g.visible,
		MinExpires: g.expires, MaxExpires: g.expires, Bytes: int64(total),
	}
	f.putEntry(t, d)
	return ids
}

func (f *fixture) putEntry(t teststore.TB, d *record.Delayed) {
	t.Helper()
	_, err := f.writer.Apply(t.Context(), meta.Put{Record: d, If: meta.Absent(), Version: meta.NewVersion(f.IDs)})
	if err != nil {
		t.Fatal(err)
	}
}

// promotedMessage is a message in a segment.
type promotedMessage struct {
	body    string
	visible queue.Millis
	segment queue.SegmentID
	offset  queue.Offset
	slot    queue.Slot
	headers map[string]string
}

// contents returns all messages in the topic's segments. It checks that the refs and the heads' counters agree with
// them.
func (f *fixture) contents(t teststore.TB) []promotedMessage {
	t.Helper()
	var out []promotedMessage
	s := f.newService()
	for _, seg := range f.open(t).Segments {
		h, err := s.Log.Head(t.Context(), seg.ID)
		if err != nil {
			t.Fatal(err)
		}
		next, bytes := queue.Offset(0), int64(0)
		for loc, err := range s.Log.Refs(t.Context(), h, 0) {
			if err != nil {
				t.Fatal(err)
			}
			if loc.Offset != next {
				t.Errorf("segment %s: a gap at %d", seg.ID, next)
			}
			next = loc.End()
			msgs := f.messages(t, s, seg, loc)
			sum := 0
			for _, m := range msgs {
				sum += len(m.body)
			}
			if int64(sum) != loc.Ref.Bytes {
				t.Errorf("a ref declares %d bytes, but its bodies have %d", loc.Ref.Bytes, sum)
			}
			bytes += int64(sum)
			out = append(out, msgs...)
		}
		counted := uint64(0)
		for _, n := range h.Load.Buckets {
			counted += n
		}
		if h.Next != next || counted != uint64(next) || h.Bytes != uint64(bytes) {
			t.Errorf("head of %s: next %d of %d, counted %d, bytes %d of %d", seg.ID, h.Next, next, counted, h.Bytes, bytes)
		}
	}
	return out
}

func (f *fixture) messages(t teststore.TB, s *Service, seg *record.Segment, loc segment.Located) []promotedMessage {
	t.Helper()
	if loc.Ref.Kind == record.RefPayload {
		data, _, err := s.Log.Data(t.Context(), loc.Ref, 0, 1)
		if err != nil {
			t.Fatal(err)
		}
		return []promotedMessage{{
			string(data), loc.Ref.VisibleAt(), seg.ID, loc.Offset, loc.Ref.Slot, batch.Headers(loc.Ref.Headers).Map(),
		}}
	}
	data, base, err := s.Log.Data(t.Context(), loc.Ref, loc.Ref.First, loc.Ref.Count)
	if err != nil {
		t.Fatal(err)
	}
	rd, err := batch.Open(data)
	if err != nil {
		t.Fatal(err)
	}
	if err := rd.Seek(int(base), int(loc.Ref.Count)); err != nil {
		t.Fatal(err)
	}
	var out []promotedMessage
	var rec batch.Record
	for off := loc.Offset; rd.Next(&rec); off++ {
		if !seg.Range.Contains(rec.Slot) {
			t.Errorf("slot %d is in segment %s of %s", rec.Slot, seg.ID, seg.Range)
		}
		out = append(out, promotedMessage{string(rec.Body), loc.Ref.VisibleAt(), seg.ID, off, rec.Slot, rec.Headers.Map()})
	}
	return out
}

func bodies(msgs []promotedMessage) []string {
	var out []string
	for _, m := range msgs {
		out = append(out, m.body)
	}
	slices.Sort(out)
	return out
}

// waiting lists all messages in the index, and checks their order and count.
func (f *fixture) waiting(t teststore.TB) []Message {
	t.Helper()
	var out []Message
	for cursor := ""; ; {
		page, next, err := f.List(t.Context(), topicName, ListOptions{Cursor: cursor, Limit: 3, Bodies: true})
		if err != nil {
			t.Fatal(err)
		}
		out = append(out, page...)
		cursor = next
		if cursor == "" {
			break
		}
	}
	if !slices.IsSortedFunc(out, func(a, b Message) int { return cmp.Compare(a.Visible, b.Visible) }) {
		t.Errorf("the listing is not in order of visible time")
	}
	n, more, err := f.Count(t.Context(), topicName, len(out)+1)
	if err != nil || n != len(out) || more {
		t.Errorf("Count = %d, %v, %v; want %d as listed", n, more, err, len(out))
	}
	return out
}

func bodiesOf(msgs []Message) []string {
	var out []string
	for _, m := range msgs {
		out = append(out, string(m.Body))
	}
	slices.Sort(out)
	return out
}

func (f *fixture) redirects(t teststore.TB) int {
	t.Helper()
	page, err := f.stores.Records.Query(t.Context(), meta.Range{PK: record.RedirectPK(f.open(t).ID()), Limit: meta.MaxQueryLimit})
	if err != nil || page.More {
		t.Fatalf("query the redirects: %v", err)
	}
	return len(page.Items)
}

// stored returns all entries of the index, including emptied ones.
func (f *fixture) stored(t teststore.TB) []meta.Item {
	t.Helper()
	m := f.open(t)
	page, err := record.QueryDelayed(t.Context(), f.stores.Records, m.ID(), m.Topic.DelayShards, meta.Range{Limit: meta.MaxQueryLimit})
	if err != nil || page.More {
		t.Fatalf("query the index: %v", err)
	}
	return page.Items
}

// entries counts the entries that still hold a message.
func (f *fixture) entries(t teststore.TB) (n int) {
	t.Helper()
	for _, item := range f.stored(t) {
		if d, ok := item.Record.(*record.Delayed); ok && len(d.Removed) < len(d.Slots) {
			n++
		}
	}
	return n
}

// all is more messages than any test has.
const all = 1 << 20

// PromoteAll maintains all topics until nothing is due, as a leader does.
func (s *Service) PromoteAll(ctx context.Context) (promoted int, next queue.Millis, err error) {
	names, _, err := s.Topics.List(ctx, "", "", queue.MaxPageSize)
	for more := err == nil; more; more = isDue(next, s.Clock.Millis()) {
		next, err = 0, nil
		for _, name := range names {
			m, openErr := s.Catalog.Open(ctx, name.Name)
			if openErr != nil {
				err = errors.Join(err, openErr)
				continue
			}
			n, due, topicErr := s.Maintain(ctx, m)
			promoted += n
			next, err = queue.Earlier(next, due), errors.Join(err, topicErr)
		}
	}
	return promoted, next, err
}
