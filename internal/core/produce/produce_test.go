package produce_test

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestProduceReportsIDsInRequestOrder(t *testing.T) {
	for _, segments := range []int{1, 7, 64} {
		for name, size := range map[string]string{"inline": "x", "object": strings.Repeat("x", 1000)} {
			t.Run(fmt.Sprintf("%d segments, %s", segments, name), func(t *testing.T) {
				f := newFixture(t)
				f.createTopic("t", topics.Config{MinSegments: segments})
				req := produce.Request{Topic: "t", Messages: messages(50, size, 20)}
				got := ids(f.mustProduce(req))
				have := f.bodies("t")
				if len(got) != 50 || len(have) != 50 {
					t.Fatalf("got %d ids and %d messages, want 50", len(got), len(have))
				}
				for i, id := range got {
					if have[id] != string(req.Messages[i].Body) {
						t.Errorf("message %d got id %s, which holds %q", i, id, have[id])
					}
				}
			})
		}
	}
}

// A produce request costs exactly one write of its bodies, and one head update for each segment that it touches. These
// cases cost more:
//   - With an Idempotency-Key: 2 record puts.
//   - With delayed messages: 1 put of their entry, or 1 transaction for several (see TestConfigChangeCost).
//   - With n references: 1 transaction of n object references and n checks, n reads of an object's size, and 2 ranged
//     reads for each batch file.
//   - With a producer sequence, on a segment younger than 15 minutes: 1 read of each predecessor's head, once in each
//     process (tested in internal/background/scale).
//   - After a lost response: 1 read of the head, and reads of the pages that the commit may have been rolled into.
func TestProduceCost(t *testing.T) {
	big := strings.Repeat("x", 1000)
	for _, tc := range []struct {
		name     string
		segments int
		body     string
		keys     int
		want     map[string]int64
	}{
		{"one small message", 1, "x", 0, map[string]int64{"put payload": 1, "append": 1}},
		{"a batch to one segment", 1, big, 50, map[string]int64{"create object": 1, "append": 1}},
		{"a batch without keys", 16, big, 0, map[string]int64{"create object": 1, "append": 1}},
		{"a batch over 4 segments", 4, big, 100, map[string]int64{"create object": 1, "append": 4}},
		{"a small batch over 4 segments", 4, "x", 100, map[string]int64{"put payload": 1, "append": 4}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := newFixture(t)
			f.createTopic("t", topics.Config{MinSegments: tc.segments})
			before := f.Meter.Snapshot()
			n := 100
			if strings.HasPrefix(tc.name, "one") {
				n = 1
			}
			f.mustProduce(produce.Request{Topic: "t", Messages: messages(n, tc.body, tc.keys)})
			cost := f.Meter.Snapshot().Sub(before)
			var total int64
			for op, want := range tc.want {
				if cost.Ops(op) != want {
					t.Errorf("%d of %q, want %d", cost.Ops(op), op, want)
				}
				total += want
			}
			if cost.Total().Ops != total {
				t.Errorf("%d store calls, want %d:\n%s", cost.Total().Ops, total, cost)
			}
		})
	}
}

func TestInvalidMessagesDoNotFailOthers(t *testing.T) {
	f := newFixture(t)
	f.createTopic("t", topics.Config{MaxMessageBytes: 100})
	req := produce.Request{Topic: "t", Messages: messages(6, "x", 0)}
	req.Messages[1].Body = bytes.Repeat([]byte("x"), 101)
	req.Messages[2].Key = bytes.Repeat([]byte("k"), queue.MaxKeyBytes+1)
	req.Messages[3].Headers = map[string]string{"": "x"}
	req.Messages[4].TTL = -1
	a := f.mustProduce(req)
	got := ids(a)
	want := []string{"", "too_large", "too_large", "invalid_argument", "invalid_argument", ""}
	for i, code := range want {
		if (code == "") == strings.HasPrefix(got[i], "error") || !strings.HasSuffix(got[i], code) {
			t.Errorf("message %d: got %q, want %q", i, got[i], code)
		}
	}
	var e *queue.Error
	for _, r := range a.Runs {
		if r.First == 1 {
			if !errors.As(r.Err, &e) {
				t.Fatal(r.Err)
			}
		}
	}
	if e.Field != "messages[1].body" || e.Limit != int64(100) {
		t.Errorf("got field %q and limit %v, want messages[1].body and 100", e.Field, e.Limit)
	}
	if n := len(f.bodies("t")); n != 2 {
		t.Errorf("%d messages stored, want 2", n)
	}
}

func TestDelayIsIgnoredIfTheTopicSaysSo(t *testing.T) {
	f := newFixture(t)
	f.createTopic("t", topics.Config{Delays: record.DelaysIgnored})
	cost := func(m produce.Message) (meter.Snapshot, produce.Result) {
		before := f.Meter.Snapshot()
		a := f.mustProduce(produce.Request{Topic: "t", Messages: []produce.Message{m}})
		return f.Meter.Snapshot().Sub(before), a
	}
	plain, _ := cost(produce.Message{Body: []byte("x")})
	delayed, a := cost(produce.Message{Body: []byte("x"), Delay: time.Minute, HasDelay: true})
	if !slices.Equal(a.Runs[0].Warnings, []produce.Warning{produce.WarnDelayIgnored}) || a.Runs[0].Delayed != nil {
		t.Errorf("got %+v, want a message with a warning", a.Runs[0])
	}
	if plain.Total().Ops != 2 || delayed.Total().Ops != 2 {
		t.Errorf("%d and %d store calls, want one put and one append for each", plain.Total().Ops, delayed.Total().Ops)
	}
}

func TestDelayedTopicAppliesDefaultAndOwnDelays(t *testing.T) {
	f := newFixture(t)
	f.createTopic("t", topics.Config{DefaultDelay: 10 * time.Second, MinSegments: 4})
	req := produce.Request{Topic: "t", Messages: messages(10, "x", 10)}
	req.Messages[3].HasDelay = true // 0 wins over the default
	req.Messages[4].HasDelay, req.Messages[4].Delay = true, time.Minute
	req.Messages[5].TTL = 5 * time.Second
	req.Messages[6].HasDelay, req.Messages[6].Delay = true, time.Hour
	a := f.mustProduce(req)
	at := f.Millis()
	for _, r := range a.Runs {
		wantDelayed, wantVisible := true, at.Add(10*time.Second)
		var warn []produce.Warning
		switch r.First {
		case 3:
			wantDelayed, wantVisible = false, at
		case 4:
			wantVisible = at.Add(time.Minute)
		case 5:
			warn = []produce.Warning{produce.WarnExpiresBeforeVisible}
		case 6:
			if queue.CodeOf(r.Err) != queue.CodeInvalidArgument {
				t.Errorf("a delay over max_delay: got %v, want invalid_argument", r.Err)
			}
			continue
		}
		if (r.Delayed != nil) != wantDelayed || r.Visible != wantVisible || !slices.Equal(r.Warnings, warn) {
			t.Errorf("message %d: got %+v; want delayed %t, visible at %v, warnings %v", r.First, r, wantDelayed, wantVisible, warn)
		}
	}
	n := 0
	for _, d := range f.entries("t") {
		n += len(d.Slots)
		if !slices.IsSorted(d.Slots) || len(d.Slots) != int(d.Ref.Count) || len(d.Sizes) != len(d.Slots) {
			t.Errorf("got entry %+v, want sorted slots, and a slot and a size for each message", d)
		}
	}
	if len(f.entries("t")) != 3 || n != 8 {
		t.Errorf("%d entries of %d messages, want 3 of 8", len(f.entries("t")), n)
	}
	if len(f.bodies("t")) != 1 {
		t.Error("a delayed message is in a segment")
	}
}

func TestBatchRecordsAreValidatedAndRouted(t *testing.T) {
	f := newFixture(t)
	f.createTopic("t", topics.Config{MinSegments: 4, MaxMessageBytes: 50})
	enc := batch.NewEncoder(batch.Options{Codec: batch.CodecZstd})
	for i := range 40 {
		key := fmt.Appendf(nil, "k%d", i)
		rec := batch.Record{Key: key, Slot: queue.SlotOf(key), Body: key}
		if i == 7 {
			rec.Slot++
		}
		if i == 9 {
			rec.Body = make([]byte, 51)
		}
		if err := enc.Add(&rec); err != nil {
			t.Fatal(err)
		}
	}
	data, err := enc.Finish(nil, f.IDs.Nonce())
	if err != nil {
		t.Fatal(err)
	}
	a, err := f.Produce.ProduceBatch(t.Context(), produce.BatchRequest{Topic: "t", Data: data})
	if err != nil {
		t.Fatal(err)
	}
	got, have := ids(a), f.bodies("t")
	for i, k := range enc.Order() {
		switch want := fmt.Sprintf("k%d", k); k {
		case 7:
			if got[i] != "error invalid_argument" {
				t.Errorf("a slot that does not match the key: got %s, want invalid_argument", got[i])
			}
		case 9:
			if got[i] != "error too_large" {
				t.Errorf("a body over the limit: got %s, want too_large", got[i])
			}
		default:
			if have[got[i]] != want {
				t.Errorf("record %d got id %s, which holds %q", k, got[i], have[got[i]])
			}
		}
	}
	if len(have) != 38 {
		t.Errorf("%d messages, want 38", len(have))
	}
	for i := range data {
		bad := bytes.Clone(data)
		bad[i] ^= 0x40
		if _, err := f.Produce.ProduceBatch(t.Context(), produce.BatchRequest{Topic: "t", Data: bad}); queue.CodeOf(err) != queue.CodeInvalidArgument {
			t.Fatalf("byte %d flipped: got %v, want invalid_argument", i, err)
		}
	}
}

func TestBatchUnderPartitionKeyRule(t *testing.T) {
	f := newFixture(t)
	f.createTopic("t", topics.Config{MinSegments: 8, PartitionKey: "$.id"})
	enc := batch.NewEncoder(batch.Options{})
	for _, body := range []string{`{"id":"c42"}`, `{"name":"Ann"}`} {
		if err := enc.Add(&batch.Record{Slot: 9, Body: []byte(body)}); err != nil {
			t.Fatal(err)
		}
	}
	data, err := enc.Finish(nil, f.IDs.Nonce())
	if err != nil {
		t.Fatal(err)
	}
	a, err := f.Produce.ProduceBatch(t.Context(), produce.BatchRequest{Topic: "t", Data: data})
	if err != nil {
		t.Fatal(err)
	}
	m, _ := f.Catalog.Open(t.Context(), "t")
	keyed, keyless := m.Route(queue.SlotOf([]byte("c42"))).ID, m.Route(9).ID
	if len(a.Runs) != 2 || keyed == keyless {
		t.Fatalf("got %d runs and segments %s and %s, want 2 different ones", len(a.Runs), keyed, keyless)
	}
	if got := []queue.SegmentID{a.Runs[0].ID.Segment, a.Runs[1].ID.Segment}; !slices.Equal(got, []queue.SegmentID{keyed, keyless}) {
		t.Errorf("routed to %s, want the segment of the rule's key, and that of the batch's slot", got)
	}
}

func TestReferencesAreValidatedWithoutReadingBodies(t *testing.T) {
	f := newFixture(t)
	f.createTopic("t", topics.Config{MinSegments: 4})
	f.createTopic("other", topics.Config{})
	ctx := t.Context()
	put := func(topic string, data []byte) string {
		up, err := f.Produce.Uploads(ctx, topic, []blob.Expected{{Size: int64(len(data))}})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := f.Objects.Put(ctx, up[0].Object, bytes.NewReader(data), blob.Expected{Size: int64(len(data))}); err != nil {
			t.Fatal(err)
		}
		return up[0].Object
	}
	payload := put("t", []byte("a large payload"))
	enc := batch.NewEncoder(batch.Options{})
	for i := range 20 {
		key := fmt.Appendf(nil, "k%d", i)
		_ = enc.Add(&batch.Record{Key: key, Slot: queue.SlotOf(key), Body: key})
	}
	data, _ := enc.Finish(nil, f.IDs.Nonce())
	file := put("t", data)
	refs := []produce.Reference{
		{Object: payload, Key: []byte("k"), Headers: map[string]string{"a": "b"}},
		{Object: file, Batch: true},
		{Object: "uploads/absent"},
		{Object: put("other", []byte("x"))},
		{Object: "../../etc/passwd"},
		{Object: payload, Checked: true, Expected: blob.Expected{Size: 3}},
		{Object: payload, Checked: true, Expected: blob.Expected{Size: 15, CRC32C: 1, HasCRC32C: true}},
		{Object: payload, Batch: true},
		{Object: put("t", append(slices.Clone(data), 0)), Batch: true},
	}
	before := f.Meter.Snapshot()
	a, err := f.Produce.References(ctx, produce.ReferencesRequest{Topic: "t", References: refs})
	if err != nil {
		t.Fatal(err)
	}
	cost := f.Meter.Snapshot().Sub(before)
	if b := cost.Row("get object"); b.Bytes > 2*int64(len(data)) {
		t.Errorf("%d bytes of objects were read, want no bodies to be read", b.Bytes)
	}
	got, have := ids(a), f.bodies("t")
	if len(got) != 28 || have[got[0]] != "a large payload" || len(have) != 21 {
		t.Fatalf("got ids %v and %d stored messages, want 28 and 21", got, len(have))
	}
	for i, k := range enc.Order() {
		if have[got[1+i]] != fmt.Sprintf("k%d", k) {
			t.Errorf("record %d got id %s, which holds another body", k, got[1+i])
		}
	}
	want := []string{
		"object_not_found", "object_not_found", "invalid_argument", "object_invalid", "object_invalid", "object_invalid", "object_invalid",
	}
	for i, code := range want {
		if got[21+i] != "error "+code {
			t.Errorf("reference %d: got %q, want %s", 2+i, got[21+i], code)
		}
	}
}

func TestMissingTopicAndEmptyRequestAreRejected(t *testing.T) {
	f := newFixture(t)
	_, err := f.Produce.Produce(t.Context(), produce.Request{Topic: "t", Messages: messages(1, "x", 0)})
	if queue.CodeOf(err) != queue.CodeTopicNotFound {
		t.Error(err)
	}
	f.createTopic("t", topics.Config{})
	if _, err := f.Produce.Produce(t.Context(), produce.Request{Topic: "t"}); queue.CodeOf(err) != queue.CodeInvalidArgument {
		t.Errorf("no messages: got %v, want invalid_argument", err)
	}
	stale := f.newProducer()
	if _, err := stale.Produce(t.Context(), produce.Request{Topic: "t", Messages: messages(1, "x", 0)}); err != nil {
		t.Fatal(err)
	}
	if err := f.Topics.Delete(t.Context(), "t"); err != nil {
		t.Fatal(err)
	}
	a, err := stale.Produce(t.Context(), produce.Request{Topic: "t", Messages: messages(1, "x", 0)})
	if err != nil || queue.CodeOf(a.Runs[0].Err) != queue.CodeTopicNotFound {
		t.Errorf("a process with a stale map: got %+v, %v; want topic_not_found for the message", a, err)
	}
}

// The refs of uploads carry their keys and headers in the head. Even at the limits of number and size, they must not
// fill the head's record so that the segment accepts no more.
func TestLargeRefsDoNotFillTheHead(t *testing.T) {
	f := newFixture(t)
	f.createTopic("t", topics.Config{})
	ctx := t.Context()
	up, err := f.Produce.Uploads(ctx, "t", []blob.Expected{{Size: 1}})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := f.Objects.Put(ctx, up[0].Object, strings.NewReader("x"), blob.Expected{Size: 1}); err != nil {
		t.Fatal(err)
	}
	ref := produce.Reference{
		Object: up[0].Object, Key: bytes.Repeat([]byte("k"), queue.MaxKeyBytes),
		Headers: map[string]string{"h": strings.Repeat("v", queue.MaxHeadersBytes-1)},
	}
	for range 3 {
		req := produce.ReferencesRequest{Topic: "t", References: slices.Repeat([]produce.Reference{ref}, queue.MaxReferences)}
		a, err := f.Produce.References(ctx, req)
		if err != nil || a.Runs[0].Err != nil || len(a.Runs) != 1 {
			t.Fatalf("got %d runs, the first with error %v, and %v; want one run without error", len(a.Runs), a.Runs[0].Err, err)
		}
	}
	if n := len(f.bodies("t")); n != 3*queue.MaxReferences {
		t.Errorf("%d messages, want %d", n, 3*queue.MaxReferences)
	}
}

func TestOwnTTLInACompactedTopicIsLoggedOnce(t *testing.T) {
	f := newFixture(t)
	f.createTopic("plain", topics.Config{})
	f.createTopic("compacted", topics.Config{Compaction: record.LatestPerKey, DefaultTTL: time.Hour})
	var log strings.Builder
	producer := f.newProducer()
	producer.Logger = slog.New(slog.NewTextHandler(&log, nil))
	for _, c := range []struct {
		topic    string
		ttl      time.Duration
		warnings int
	}{
		{"plain", time.Minute, 0},
		{"compacted", 0, 0}, // with one TTL for all, older values expire first
		{"compacted", time.Minute, 1},
		{"compacted", time.Minute, 1},
	} {
		f.Must(producer.Produce(t.Context(), produce.Request{Topic: c.topic, Messages: []produce.Message{{Key: []byte("k"), TTL: c.ttl}}}))
		if got := strings.Count(log.String(), "its own ttl"); got != c.warnings {
			t.Errorf("topic %s, TTL %v: got %d warnings so far, want %d", c.topic, c.ttl, got, c.warnings)
		}
	}
}
