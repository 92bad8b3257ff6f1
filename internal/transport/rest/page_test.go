package rest_test

import (
	"bytes"
	"encoding/base64"
	"fmt"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// summary renders messages as their text, their base64 in brackets or their error's code, each followed by its size if
// it is truncated.
func summary(messages ...wire.Message) string {
	var parts []string
	for _, m := range messages {
		var text string
		switch {
		case m.Error != nil:
			text = "!" + string(m.Error.Code)
		case m.Body != nil:
			text = *m.Body
		case m.BodyBase64 != nil:
			text = "[" + *m.BodyBase64 + "]"
		}
		if m.Truncated {
			text += fmt.Sprintf("/%d", *m.Size)
		}
		parts = append(parts, text)
	}
	return strings.Join(parts, " ")
}

// getCold makes a request in a new process that has cached only the topic, and returns its store calls.
func getCold[T any](t *testing.T, a *api, topic, target string) (out T, calls meter.Snapshot) {
	t.Helper()
	process := a.NewProcess()
	a.Must(process.Catalog.Open(t.Context(), topic))
	cold := &api{System: a.System, handler: rest.New(process.System, rest.Deps{})}
	calls = a.Count(func() { out = get[T](t, cold, "/v1/topics/"+topic+target) })
	return out, calls
}

// submit uploads data as an object, and submits it to orders. fields are those of the reference, other than its object.
func (a *api) submit(t *testing.T, data []byte, fields string) wire.ProduceResult {
	t.Helper()
	object := a.createUpload(t, fmt.Sprintf(`{"size":%d}`, len(data))).Object
	a.Must(a.Objects.Put(t.Context(), object, bytes.NewReader(data), blob.Expected{Size: int64(len(data))}))
	var produced wire.ProduceAnswer
	a.ok(t, &produced, "POST", orders+"/references", `{"references":[{"object":"`+object+`",`+fields+`}]}`)
	if produced.Results[0].Error != nil {
		t.Fatal(produced.Results[0].Error)
	}
	return produced.Results[0]
}

// firstRef returns the first ref in the tail of a topic's first open segment.
func (a *api) firstRef(t *testing.T, topic string) record.Ref {
	t.Helper()
	head, _, err := meta.Fetch[*record.Head](t.Context(), a.Records, record.HeadKey(a.Topic(topic).Open[0].ID))
	a.Must(err)
	return head.Tail[0]
}

func TestBodyBytesCutsBodiesOnEveryRoute(t *testing.T) {
	a := newAPI(t)
	a.ok(t, nil, "PATCH", orders, `{"delays":"allowed"}`)
	// The fourth byte is in the middle of a character, in the text and in the binary body.
	bodies := []string{`"body":"abcdef"`, `"body":"abcd"`, `"body":""`, `"body":"a😀b"`, `"body_base64":"/2Fiw6k="`}
	var ids, delayedIDs []string
	for i, body := range bodies {
		ids = append(ids, a.produce(t, "{"+body+"}")[0].ID)
		delayedIDs = append(delayedIDs, a.produce(t, fmt.Sprintf(`{%s,"delay":%d}`, body, 10+i))[0].DelayedID)
	}
	for n, want := range map[int]string{4: "abcd/6 abcd  a/6 [/2Fiww==]/5", 0: "/6 /4  /6 /5", 6: "abcdef abcd  a😀b [/2Fiw6k=]"} {
		query := fmt.Sprint("?body_bytes=", n)
		var single, delayed []wire.Message
		for i := range bodies {
			single = append(single, get[wire.Message](t, a, orders+"/messages/"+ids[i]+query))
			delayed = append(delayed, get[wire.Message](t, a, orders+"/delayed/"+delayedIDs[i]+query))
		}
		withDelayed := get[wire.MessageList](t, a, orders+"/messages"+query+"&include_delayed=true").Messages
		for route, got := range map[string][]wire.Message{
			"getMessage": single, "getDelayed": delayed, "peek": withDelayed[:5], "delayed in a peek": withDelayed[5:],
			"search":          get[wire.MessageList](t, a, orders+"/messages"+query+"&budget=9").Messages,
			"readRecords":     get[wire.RecordList](t, a, a.recordsPath()+query).Records,
			"listDelayed":     get[wire.DelayedList](t, a, orders+"/delayed"+query).Messages,
			"listDeadLetters": get[wire.DeadLetterList](t, a, orders+"/dead-letters"+query).Messages,
		} {
			wantEqual(t, route+query, summary(got...), want)
		}
	}
}

func TestBodyBytesKeepsTheOtherFields(t *testing.T) {
	a := newAPI(t)
	a.produce(t, `{"key_base64":"/w==","body":"ab","headers":{"kind":"new"},"ttl":60,"dedup_id":"d"},{"key":"k","body":"c"}`)
	a.submit(t, []byte("uploaded"), `"format":"payload","key":"k","headers":{"kind":"old"},"ttl":30`)
	wantEqual(t, "peek", get[wire.MessageList](t, a, orders+"/messages?body_bytes=8"), get[wire.MessageList](t, a, orders+"/messages"))
}

func TestBodyBytesCostsARangeReadOfALargeBody(t *testing.T) {
	large := bytes.Repeat([]byte("0123456789"), 900_000) // above the limit of inline and of compressed bodies
	for name, c := range map[string]struct {
		data          []byte
		format, reads string
	}{
		"payload":    {large, "payload", "get object 1"},
		"batch":      {encoded(t, batch.CodecNone, batch.Record{Body: large}), "batch", "get object 2"},
		"zstd batch": {encoded(t, batch.CodecZstd, batch.Record{Body: large}), "batch", "get object 2"},
	} {
		t.Run(name, func(t *testing.T) {
			a := newAPI(t)
			a.submit(t, c.data, `"format":"`+c.format+`"`)
			a.produce(t, `{"body":"next"}`)
			page, calls := getCold[wire.MessageList](t, a, "orders", "/messages?body_bytes=12")
			wantEqual(t, "page", summary(page.Messages...), "012345678901/9000000 next")
			teststore.WantOps(t, "peek", calls, "get head 1, "+c.reads+", get payload 1")
			wantEqual(t, "bytes read", calls.Row("get object").Bytes, int64(a.firstRef(t, "orders").Prefix)+12)
		})
	}
	a := newAPI(t)
	a.ok(t, nil, "PATCH", orders, `{"delays":"allowed"}`)
	id := a.submit(t, large, `"format":"payload","delay":60`).DelayedID
	delayed, calls := getCold[wire.Message](t, a, "orders", "/delayed/"+id+"?body_bytes=3")
	wantEqual(t, "delayed message", summary(delayed), "012/9000000")
	wantEqual(t, "bytes read", calls.Row("get object").Bytes, 3)
}

// Neighboring short bodies share a read. A long one is read by range, unless it is compressed.
func TestBodyBytesReadsPartsOfABatch(t *testing.T) {
	records := []batch.Record{{Body: []byte("a")}, {Body: []byte("bbb")}, {Body: bytes.Repeat([]byte("c"), 200_000)}, {}, {Body: []byte("e")}}
	for codec, reads := range map[batch.Codec]string{batch.CodecNone: "get object 4", batch.CodecZstd: "get object 1"} {
		a := newAPI(t)
		a.submit(t, encoded(t, codec, records...), `"format":"batch"`)
		page, calls := getCold[wire.MessageList](t, a, "orders", "/messages?body_bytes=2")
		wantEqual(t, "page", summary(page.Messages...), "a bb/3 cc/200000  e")
		teststore.WantOps(t, "peek", calls, "get head 1, "+reads)
	}
}

func TestBodyBytesReadsLongCompressedBodiesAFewAtATime(t *testing.T) {
	records, random := make([]batch.Record, 4), seed.Source(t)
	for i := range records {
		records[i].Body = make([]byte, 600_000)
		_, _ = random.Read(records[i].Body) // never fails
		records[i].Body[0] = 'a' + byte(i)
	}
	a := newAPI(t)
	a.submit(t, encoded(t, batch.CodecZstd, records...), `"format":"batch"`)
	page, calls := getCold[wire.MessageList](t, a, "orders", "/messages?body_bytes=1")
	wantEqual(t, "page", summary(page.Messages...), "a/600000 b/600000 c/600000 d/600000")
	teststore.WantOps(t, "peek", calls, "get head 1, get object 3")
}

func TestBodyBytesSkipsOnlyTheDamagedMessage(t *testing.T) {
	a := newAPI(t)
	data := encoded(t, batch.CodecNone, batch.Record{Body: []byte("aa")}, batch.Record{Body: []byte("bb")}, batch.Record{Body: []byte("cc")})
	data[len(data)-3] ^= 1
	a.submit(t, data, `"format":"batch"`)
	wantEqual(t, "peek", summary(get[wire.MessageList](t, a, orders+"/messages?body_bytes=1").Messages...), "a/2 c/2")
	wantEqual(t, "records", get[wire.RecordList](t, a, a.recordsPath()+"?body_bytes=1").NextOffset, 1)
	wantError(t, "message", new(a.do(t, "GET", orders+"/messages/"+a.messageID(1)+"?body_bytes=1", "").apiError()), queue.CodeCorrupt, "")
}

func TestBodyBytesEndsThePageAtTheResponseLimit(t *testing.T) {
	const limit, size = 50 << 10, 12 << 10
	a := newAPI(t, func(d *rest.Deps) { d.MaxResponseBytes = limit })
	for _, fill := range []string{"a", "b", "c", "\x00"} {
		a.Send("orders", produce.Message{Body: bytes.Repeat([]byte(fill), 2*size)})
	}
	var pages []string
	for cursor, more := "", true; more; more = cursor != "" {
		var page wire.MessageList
		if got := a.ok(t, &page, "GET", fmt.Sprintf("%s/messages?body_bytes=%d&cursor=%s", orders, size, cursor), ""); len(got.body) > limit {
			t.Fatalf("got %d bytes, want at most %d", len(got.body), limit)
		}
		pages, cursor = append(pages, summary(page.Messages...)), page.NextCursor
	}
	text := func(fill string) string { return fmt.Sprint(strings.Repeat(fill, size), "/", 2*size) }
	// As text, the zeros alone would exceed the limit.
	zeros := fmt.Sprint("[", base64.StdEncoding.EncodeToString(make([]byte, size)), "]/", 2*size)
	wantEqual(t, "pages", pages, []string{text("a") + " " + text("b"), text("c"), zeros})
	records := get[wire.RecordList](t, a, fmt.Sprintf("%s?body_bytes=%d", a.recordsPath(), size))
	wantEqual(t, "records and next offset", []int{len(records.Records), int(records.NextOffset)}, []int{2, 2})
}

func TestReadRejectsBadParameters(t *testing.T) {
	a := newAPI(t)
	for target, field := range map[string]string{
		"/messages?body_bytes=1048577":                 "body_bytes",
		"/messages?body_bytes=-1":                      "body_bytes",
		"/delayed?body_bytes=":                         "body_bytes",
		"/messages?key=":                               "key",
		"/messages?key=" + strings.Repeat("k", 1025):   "key",
		"/messages?key=k&key_base64=aw==":              "key_base64",
		"/messages?key_base64=a":                       "key_base64",
		"/messages?header=kind":                        "header",
		"/messages?header=:new":                        "header",
		"/messages?key=k&budget=0":                     "budget",
		"/messages?key=k&budget=100001":                "budget",
		"/messages?key=k&include_delayed=true":         "include_delayed",
		"/messages?key=k&cursor=MXg":                   "cursor",
		"/dead-letters?cursor=MXg":                     "cursor",
		"/dead-letters?subscription=a/b":               "subscription",
		"/dead-letters?source_topic=a/b":               "source_topic",
		"/dead-letters/reasons?source_subscription=a/": "source_subscription",
		"/dead-letters/reasons?budget=x":               "budget",
	} {
		wantError(t, target, new(a.do(t, "GET", orders+target, "").apiError()), queue.CodeInvalidArgument, field)
	}
	got := a.do(t, "GET", a.recordsPath()+"?body_bytes=1", "", "Accept", wire.MediaTypeBatch)
	wantError(t, "frames", new(got.apiError()), queue.CodeInvalidArgument, "body_bytes")
}
