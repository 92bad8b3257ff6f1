package produce_test

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/delay"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/tests/support/delaytest"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// compressible returns n different messages of the given size. Each compresses to little more than its random bytes.
func compressible(tb testing.TB, n, size, random int) []produce.Message {
	source := seed.Source(tb)
	out := make([]produce.Message, n)
	for i := range out {
		out[i].Body = bytes.Repeat([]byte{'x'}, size)
		_, _ = source.Read(out[i].Body[:random]) // it never fails
	}
	return out
}

// bodyWrites is how the bodies of some requests were stored.
type bodyWrites struct{ payloads, units, objects int64 }

func bodyWritesOf(used meter.Snapshot) bodyWrites {
	return bodyWrites{used.Ops("put payload"), used.Row("put payload").WriteUnits, used.Total().Puts}
}

// compressedPayloads counts the payload records that begin with a compressed batch.
func (f *fixture) compressedPayloads() (n int) {
	for _, item := range f.Records.All() {
		if p, ok := item.Record.(*record.Payload); ok {
			h, err := batch.ParseHeader(p.Data)
			f.Must(err)
			if h.Codec == batch.CodecZstd {
				n++
			}
		}
	}
	return n
}

func TestPayloadsAreCompressedWhereThatSaves(t *testing.T) {
	object := bodyWrites{objects: 1}
	for name, tc := range map[string]struct {
		messages       []produce.Message
		age            time.Duration
		free           bool
		idempotencyKey string
		want           bodyWrites
		compressed     int
	}{
		"one unit anyway":          {messages: compressible(t, 1, 800, 0), age: day, want: bodyWrites{1, 1, 0}},
		"saves a unit":             {messages: compressible(t, 1, 1000, 500), age: day, want: bodyWrites{1, 1, 0}, compressed: 1},
		"smaller, with same units": {messages: compressible(t, 1, 1800, 1200), age: day, want: bodyWrites{1, 2, 0}},
		"incompressible":           {messages: compressible(t, 1, 1000, 1000), age: day, want: bodyWrites{1, 2, 0}},
		"saves the object":         {messages: compressible(t, 10, 1000, 650), age: day, want: bodyWrites{1, 7, 0}, compressed: 1},
		"the object is cheaper":    {messages: compressible(t, 10, 1000, 750), age: day, want: object},
		"several blocks":           {messages: compressible(t, 100, 1000, 20), age: day, want: bodyWrites{1, 4, 0}, compressed: 1},
		"too large to try":         {messages: compressible(t, 1, 200_000, 0), age: day, want: object},
		"no expiry, few units":     {messages: compressible(t, 10, 1000, 250), want: bodyWrites{1, 3, 0}, compressed: 1},
		"no expiry, many units":    {messages: compressible(t, 10, 1000, 350), want: object},
		"late expiry, many units":  {messages: compressible(t, 10, 1000, 350), age: 30 * day, want: object},
		"requests are free":        {messages: compressible(t, 10, 1000, 0), age: day, free: true, want: object},
		"Idempotency-Key":          {messages: compressible(t, 1, 1000, 0), age: day, idempotencyKey: "k", want: bodyWrites{1, 2, 0}},
	} {
		t.Run(name, func(t *testing.T) {
			f := newBilledFixture(t, !tc.free)
			f.createTopic("c", topics.Config{Retention: topics.Retention{Age: tc.age}})
			req := produce.Request{Topic: "c", Messages: tc.messages}
			if tc.idempotencyKey != "" {
				req.Idempotency = produce.Idempotency{IdempotencyKey: tc.idempotencyKey, BodyHash: "hash"}
			}
			var result produce.Result
			if got := bodyWritesOf(f.Count(func() { result = f.mustProduce(req) })); got != tc.want {
				t.Errorf("got %+v, want %+v", got, tc.want)
			}
			if got := f.compressedPayloads(); got != tc.compressed {
				t.Errorf("got %d compressed payloads, want %d", got, tc.compressed)
			}
			stored := f.bodies("c")
			for i, id := range ids(result) {
				if stored[id] != string(tc.messages[i].Body) {
					t.Errorf("message %d has another body", i)
				}
			}
		})
	}
}

// The overhead that decides about compression is that of the largest payload item.
func TestPayloadOverheadMatchesDynamoDB(t *testing.T) {
	s := teststore.New(t, teststore.Options{})
	payload := &record.Payload{ID: record.ExpiringPayloadID(s.Millis(), time.Hour, s.IDs.ID()), Data: make([]byte, 1000)}
	size, err := dynamometa.SizeOf(&meta.Item{Record: payload, Version: 1})
	s.Must(err)
	if size != len(payload.Data)+record.PayloadOverhead {
		t.Errorf("the item has %d bytes, want %d", size, len(payload.Data)+record.PayloadOverhead)
	}
}

func TestClientBatchIsCompressedOnce(t *testing.T) {
	for _, codec := range []batch.Codec{batch.CodecNone, batch.CodecZstd} {
		f := newBilledFixture(t, true)
		enc := batch.NewEncoder(batch.Options{Codec: codec})
		for _, m := range compressible(t, 10, 1000, 150) {
			f.Must(enc.Add(&batch.Record{Body: m.Body}))
		}
		data, err := enc.Finish(nil, f.IDs.Nonce())
		f.Must(err)
		sent := bytes.Clone(data)
		used := f.Count(func() { f.Must(f.Produce.ProduceBatch(t.Context(), produce.BatchRequest{Topic: "t", Data: data})) })
		if got, want := bodyWritesOf(used), (bodyWrites{1, 2, 0}); got != want || len(f.bodies("t")) != 10 {
			t.Errorf("codec %v: got %+v and %d messages, want %+v and 10", codec, got, len(f.bodies("t")), want)
		}
		if !bytes.Equal(data, sent) {
			t.Errorf("codec %v: the caller's batch was modified", codec)
		}
	}
}

// A request with several delays has several batches in its payload. Only those that shrink are compressed.
func TestDelayedMessagesAreCompressed(t *testing.T) {
	f := newBilledFixture(t, true)
	f.Subscribe("t", "s", topics.SubscriptionConfig{})
	sent := append(compressible(t, 3, 4000, 100), produce.Message{Body: []byte("short")})
	for i := range sent {
		sent[i].Delay, sent[i].HasDelay = time.Duration(i)*time.Minute, true
	}
	var result produce.Result
	if got, want := bodyWritesOf(f.Count(func() { result = f.Send("t", sent...) })), (bodyWrites{1, 1, 0}); got != want {
		t.Errorf("produce: got %+v, want %+v", got, want)
	}

	// One edit reads a compressed body and keeps it, and the other replaces it.
	headers := map[string]string{"edited": "yes"}
	sent[2].Body = compressible(t, 1, 9000, 200)[0].Body
	edits := f.Count(func() {
		f.Must(f.Delay.Edit(t.Context(), "t", *result.Runs[1].Delayed, delay.Edit{Headers: &headers}))
		f.Must(f.Delay.Edit(t.Context(), "t", *result.Runs[2].Delayed, delay.Edit{Body: &sent[2].Body}))
	})
	if got, want := bodyWritesOf(edits), (bodyWrites{2, 4, 0}); got != want {
		t.Errorf("edits: got %+v, want %+v", got, want)
	}

	f.Advance(time.Hour)
	f.Must(delaytest.PromoteAll(t.Context(), f.Delay))
	stored := f.bodies("t")
	for i, m := range sent {
		if id := fmt.Sprintf("%s-%d", f.Topic("t").Open[0].ID, i); stored[id] != string(m.Body) {
			t.Errorf("message %d has another body", i)
		}
	}
}

func TestPreparedMessageIsCompressed(t *testing.T) {
	f := newBilledFixture(t, true)
	message := compressible(t, 1, 5000, 100)[0]
	prepared, err := f.Produce.Prepare(f.Topic("t"), message)
	f.Must(err)
	// The payload fits into one write unit, and is written outside the transaction, which would bill it twice.
	if got, want := bodyWritesOf(f.Count(func() { f.Must(prepared.Commit(t.Context())) })), (bodyWrites{1, 1, 0}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
	if got := f.bodies("t")[fmt.Sprintf("%s-0", f.Topic("t").Open[0].ID)]; got != string(message.Body) {
		t.Error("the message has another body")
	}
}

func TestDeduplicatedMessagesAreCompressed(t *testing.T) {
	f := newBilledFixture(t, true)
	f.createTopic("once", topics.Config{DedupWindow: time.Hour})
	sent := compressible(t, 3, 4000, 100)
	for i := range sent {
		sent[i].DedupID = fmt.Sprint("id", i)
	}
	// The second request repeats two messages, so it is encoded again without them.
	used := f.Count(func() {
		f.Send("once", sent[:2]...)
		f.Send("once", sent...)
	})
	if got := bodyWritesOf(used); got.objects != 0 || got.units != got.payloads || len(f.bodies("once")) != len(sent) {
		t.Errorf("got %+v and %d messages, want only payloads of one unit, and %d messages", got, len(f.bodies("once")), len(sent))
	}
}

func TestGroupsAreCompressed(t *testing.T) {
	for name, tc := range map[string]struct {
		interval time.Duration
		random   int
		want     bodyWrites
	}{
		"in the table anyway":   {0, 400, bodyWrites{1, 11, 0}},
		"saves the object":      {5 * time.Millisecond, 200, bodyWrites{1, 6, 0}},
		"the object is cheaper": {5 * time.Millisecond, 400, bodyWrites{0, 0, 1}},
	} {
		t.Run(name, func(t *testing.T) {
			config := topics.Config{MinSegments: 2, Retention: topics.Retention{Age: time.Hour}}
			withGroups(t, system.Deps{Profile: system.Lambda().WithCommitInterval(tc.interval)}, config, func(f *groupFixture) {
				// The requests with a producer have several keys, so the group stores their batches separately.
				all := compressible(t, 24, 1000, tc.random)
				var requests []produce.Request
				for i := range len(all) / 2 {
					req := produce.Request{Topic: "t", Messages: all[2*i : 2*i+2]}
					req.Messages[0].Key, req.Messages[1].Key = fmt.Append(nil, "a", i), fmt.Append(nil, "b", i)
					if i%6 == 0 {
						req.Idempotency = produce.Idempotency{ProducerID: fmt.Sprint("p", i), Sequence: 1}
					}
					requests = append(requests, req)
				}
				var outcomes []outcome
				if got := bodyWritesOf(f.Count(func() { outcomes = f.together(requests...) })); got != tc.want {
					f.t.Errorf("got %+v, want %+v", got, tc.want)
				}
				f.wantStored(requests, outcomes)
			})
		})
	}
}

// BenchmarkCompression shows the CPU time that compression adds to a request.
func BenchmarkCompression(b *testing.B) {
	for _, shape := range [][3]int{{1, 1000, 500}, {1, 1000, 1000}, {10, 1000, 300}, {120, 1000, 300}, {120, 1000, 1000}} {
		for _, paid := range []bool{false, true} {
			b.Run(fmt.Sprintf("messages=%d/size=%d/random=%d/paid=%v", shape[0], shape[1], shape[2], paid), func(b *testing.B) {
				s := testsys.New(teststore.New(b, teststore.Options{}), system.Deps{Profile: system.Profile{TuneForDynamoDB: paid}})
				s.CreateTopic("t", topics.Config{Retention: topics.Retention{Age: time.Hour}})
				sent := compressible(b, shape[0], shape[1], shape[2])
				b.ReportAllocs()
				for b.Loop() {
					s.Send("t", sent...)
				}
			})
		}
	}
}
