package rest_test

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

func TestOneBadEntryDoesNotFailTheOthers(t *testing.T) {
	for name, c := range map[string]struct{ path, list, bad, good, field string }{
		"both bodies":       {"messages", "messages", `{"body":"a","body_base64":"YQ=="}`, `{"body":"a"}`, "body_base64"},
		"not base64":        {"messages", "messages", `{"body_base64":"?"}`, `{}`, "body_base64"},
		"unpadded base64":   {"messages", "messages", `{"body_base64":"YQ"}`, `{}`, "body_base64"},
		"both keys":         {"messages", "messages", `{"key":"a","key_base64":"YQ=="}`, `{}`, "key_base64"},
		"negative ttl":      {"messages", "messages", `{"ttl":-1}`, `{}`, "ttl"},
		"no ttl":            {"messages", "messages", `{"ttl":0}`, `{}`, "ttl"},
		"huge delay":        {"messages", "messages", `{"delay":1e308}`, `{"delay":0}`, "delay"},
		"infinite delay":    {"messages", "messages", `{"delay":1e999}`, `{}`, "delay"},
		"control in name":   {"messages", "messages", `{"headers":{"a\u0000":"b"}}`, `{"headers":{"a":"b"}}`, "headers"},
		"absent size":       {"uploads", "objects", `{}`, `{"size":0}`, "size"},
		"null size":         {"uploads", "objects", `{"size":null}`, `{"size":0}`, "size"},
		"negative size":     {"uploads", "objects", `{"size":-1}`, `{"size":0}`, "size"},
		"huge size":         {"uploads", "objects", `{"size":99999999999999999999}`, `{"size":1}`, "size"},
		"checksum":          {"uploads", "objects", `{"size":1,"checksum":"md5:00"}`, `{"size":1}`, "checksum"},
		"object name":       {"references", "references", `{"object":"../x","format":"batch"}`, `{"object":"x","format":"batch"}`, "object"},
		"format":            {"references", "references", `{"object":"x","format":"zip"}`, `{"object":"x","format":"payload"}`, "format"},
		"key of a batch":    {"references", "references", `{"object":"x","format":"batch","key":"k"}`, `{"object":"x","format":"batch"}`, "format"},
		"time of a batch":   {"references", "references", `{"object":"x","format":"batch","deliver_at":"2001-01-01T00:00:00Z"}`, `{"object":"x","format":"batch"}`, "format"},
		"checksum, no size": {"references", "references", `{"object":"x","format":"batch","checksum":"crc32c:00000000"}`, `{"object":"x","format":"batch"}`, "size"},
	} {
		a := newUploadAPI(t)
		object := a.upload(t, encoded(t, batch.CodecNone, batch.Record{}))
		c.good = strings.Replace(c.good, `"object":"x"`, `"object":"`+object+`"`, 1)
		r := a.do(t, "POST", "/v1/topics/orders/"+c.path, `{"`+c.list+`":[`+c.good+`]}`)
		if r.StatusCode != 200 {
			t.Errorf("%s: the valid entry alone: got %s, want 200", name, r.body)
		}
		w := send(a, "/v1/topics/orders/"+c.path, `{"`+c.list+`":[`+c.good+`,`+c.bad+`]}`)
		var lists map[string][]struct {
			ID     string      `json:"id"`
			Object string      `json:"object"`
			Error  *wire.Error `json:"error"`
		}
		if err := json.Unmarshal(w, &lists); err != nil {
			t.Errorf("%s: got %s, want lists of results", name, w)
			continue
		}
		list := slices.Concat(lists["results"], lists["uploads"])
		if len(list) != 2 || list[0].Error != nil || list[0].ID+list[0].Object == "" || list[1].Error == nil || list[1].Error.Details.Field != c.field {
			t.Errorf("%s: got %s, want a success and then an error for %s", name, w, c.field)
		}
	}
}

func TestProduceStoresEveryFieldAndReportsEachMessage(t *testing.T) {
	a := newAPI(t)
	a.ok(t, nil, "PATCH", orders, `{"max_message_bytes":1024,"delays":"ignored","dedup_window":60}`)
	body := `{"messages":[
		{"key":"c42","body":"{…}","headers":{"kind":"new"},"delay":30,"ttl":3600,"dedup_id":"…"},
		{"body_base64":"/w=="},{"body":"` + strings.Repeat("x", 1025) + `"},{"delay":0},{"body":""}],
		"producer":{"id":"p-1","sequence":17}}`
	var out, resent wire.ProduceAnswer
	a.ok(t, &out, "POST", orders+"/messages", body, "Content-Type", "application/json; charset=utf-8")
	results, at, expires := out.Results, wire.Time(now), wire.Time(now+3_600_000)
	if len(results) != 5 {
		t.Fatalf("got %+v, want 5 results", results)
	}
	wantEqual(t, "first result", results[0], wire.ProduceResult{
		ID: results[0].ID, CreatedAt: at, VisibleAt: at, ExpiresAt: expires, Warnings: []string{"delay_ignored"},
	})
	wantEqual(t, "second result", results[1], wire.ProduceResult{ID: results[1].ID, CreatedAt: at, VisibleAt: at})
	wantError(t, "large message", results[2].Error, queue.CodeTooLarge, "body")
	wantEqual[any](t, "limit", results[2].Error.Details.Limit, 1024.0)
	for i, want := range map[int]wire.Message{
		0: {Key: "c42", Body: new("{…}"), Headers: map[string]string{"kind": "new"}, DedupID: "…", ExpiresAt: expires},
		1: {BodyBase64: new("/w==")}, 3: {Body: new("")}, 4: {Body: new("")},
	} {
		want.ID, want.CreatedAt, want.VisibleAt = results[i].ID, at, at
		wantEqual(t, "stored message", get[wire.Message](t, a, orders+"/messages/"+want.ID), want)
	}
	a.ok(t, &resent, "POST", orders+"/messages", body)
	wantEqual(t, "ID after a retry of the same sequence", resent.Results[1].ID, results[1].ID)
	wantEqual(t, "stored messages", a.Status("orders").Messages, 4)
}

func TestProduceDistinguishesAbsentDelayFromZero(t *testing.T) {
	a := newAPI(t)
	a.ok(t, nil, "PATCH", orders, `{"delays":"allowed","default_delay":60}`)
	results := a.produce(t, `{"delay":0},{},{"body":"a","delay":30},{"body":"b","delay":30}`)
	wantEqual(t, "delay 0", results[0], wire.ProduceResult{ID: a.messageID(0), CreatedAt: wire.Time(now), VisibleAt: wire.Time(now)})
	wantEqual(t, "visible time without a delay", results[1].VisibleAt, wire.Time(now+60_000))
	for i, body := range map[int]string{2: "a", 3: "b"} {
		id := results[i].DelayedID
		wantEqual(t, "delay 30", results[i], wire.ProduceResult{DelayedID: id, CreatedAt: wire.Time(now), VisibleAt: wire.Time(now + 30_000)})
		wantEqual(t, "body of "+id, *get[wire.Message](t, a, orders+"/delayed/"+id).Body, body)
	}
}

// The hash is stored, so a retry that spans an upgrade must still find the same one.
func TestIdempotencyKeyIsBoundToTheSHA256OfTheBody(t *testing.T) {
	const body = `{"messages":[{}]}`
	a, sum := newAPI(t), sha256.Sum256([]byte(body))
	a.ok(t, nil, "POST", orders+"/messages", body, "Idempotency-Key", "k1")
	result, err := a.TrySend(produce.Request{
		Topic: "orders", Messages: make([]produce.Message, 1),
		Idempotency: produce.Idempotency{IdempotencyKey: "k1", BodyHash: hex.EncodeToString(sum[:])},
	})
	if err != nil || !result.Replayed {
		t.Errorf("the same key and hash: got %+v, %v, want a replay", result, err)
	}
	other := a.do(t, "POST", orders+"/messages", `{"messages":[{} ]}`, "Idempotency-Key", "k1")
	wantEqual(t, "status for another body", other.StatusCode, 422)
	for _, c := range []struct{ body, key string }{
		{`{"messages":[{}],"producer":{"id":"p","sequence":1}}`, "k"},
		{body, string(make([]byte, 256))},
	} {
		got := a.do(t, "POST", orders+"/messages", c.body, "Idempotency-Key", c.key)
		wantError(t, c.body, new(got.apiError()), queue.CodeInvalidArgument, "Idempotency-Key")
	}
}

func TestBatchIsStoredUnchangedWithItsProducer(t *testing.T) {
	a := newAPI(t)
	a.produce(t, `{}`)
	a.claim(t, "")
	data := encoded(t, batch.CodecNone, batch.Record{Body: []byte("x")}, batch.Record{Body: []byte("y")})
	runs := a.produceBatch(t, data, "Spillway-Producer-Id", "p-1", "Spillway-Producer-Sequence", "9007199254740991")
	wantEqual(t, "runs", runs, []wire.Run{{Count: 2, Segment: a.segment(), Offset: 1, CreatedAt: wire.Time(now), VisibleAt: wire.Time(now)}})
	retry := produce.Idempotency{ProducerID: "p-1", Sequence: 1<<53 - 1}
	a.Must(a.Produce.ProduceBatch(t.Context(), produce.BatchRequest{Topic: "orders", Data: data, Idempotency: retry}))
	wantEqual(t, "stored messages after a retry", a.Status("orders").Messages, 3)
	wantEqual(t, "stored batch", a.Claim("orders", "billing", 10).Deliveries[0].Data, data)
}

func TestSequenceErrorNamesTheHeaderOfABatchRequest(t *testing.T) {
	a, data := newAPI(t), encoded(t, batch.CodecNone, batch.Record{})
	a.produceBatch(t, data, "Spillway-Producer-Id", "p", "Spillway-Producer-Sequence", "1000")
	runs := a.produceBatch(t, data, "Spillway-Producer-Id", "p", "Spillway-Producer-Sequence", "1")
	wantError(t, "batch", runs[0].Error, queue.CodeSequenceOutOfOrder, "Spillway-Producer-Sequence")
	var out wire.ProduceAnswer
	a.ok(t, &out, "POST", orders+"/messages", `{"messages":[{}],"producer":{"id":"p","sequence":1}}`)
	wantError(t, "JSON", out.Results[0].Error, queue.CodeSequenceOutOfOrder, "producer.sequence")
}

// createUpload asks for an upload URL for the JSON object.
func (a *api) createUpload(t *testing.T, object string) wire.Upload {
	t.Helper()
	var out wire.UploadsAnswer
	a.ok(t, &out, "POST", orders+"/uploads", `{"objects":[`+object+`]}`)
	return out.Uploads[0]
}

// put sends data to an upload's URL, and reports whether it was accepted.
func (a *api) put(upload wire.Upload, data []byte) bool {
	r, w := httptest.NewRequest(upload.Method, upload.URL, bytes.NewReader(data)), httptest.NewRecorder()
	for name, value := range upload.Headers {
		r.Header.Set(name, value)
	}
	a.handler.ServeHTTP(w, r)
	return w.Code < 300
}

// upload stores data as an object, and returns its name.
func (a *api) upload(t *testing.T, data []byte) string {
	t.Helper()
	upload := a.createUpload(t, fmt.Sprintf(`{"size":%d}`, len(data)))
	wantEqual(t, "upload accepted", a.put(upload, data), true)
	return upload.Object
}

// newUploadAPI returns an API with the topic orders that serves presigned URLs.
func newUploadAPI(t *testing.T) *api {
	a := newSystem(t)
	a.CreateTopic("orders", topics.Config{})
	return a
}

func TestUploadIsBoundToItsSizeAndChecksum(t *testing.T) {
	a, data := newUploadAPI(t), []byte("payload")
	wantEqual(t, "error for the largest size", a.createUpload(t, `{"size":5368709120}`).Error, nil)
	upload := a.createUpload(t, `{"size":7,"checksum":"`+blob.FormatChecksum(blob.CRC32C(data))+`"}`)
	if !strings.HasPrefix(upload.URL, "http://queue.test/v1/objects/"+upload.Object+"?") || upload.Method != "PUT" || upload.ExpiresAt.Millis() <= a.Millis() {
		t.Errorf("got %+v, want a PUT to this server that has not expired", upload)
	}
	wantEqual(t, "other size accepted", a.put(upload, []byte("payloads")), false)
	wantEqual(t, "other bytes accepted", a.put(upload, []byte("PAYLOAD")), false)
	wantEqual(t, "right bytes accepted", a.put(upload, data), true)
}

// headerPresigner demands a header, as S3 does.
type headerPresigner struct{ teststore.Presigner }

func (headerPresigner) PresignPut(_ context.Context, key string, _ blob.Expected, _ time.Time) (blob.Request, error) {
	return blob.Request{Method: "PUT", URL: "https://s3.test/" + key, Headers: map[string]string{"x-a": "b"}}, nil
}

func TestUploadPassesOnThePresignedRequest(t *testing.T) {
	a := newAPI(t)
	a.Restart(func(d *system.Deps) { d.Presigner = headerPresigner{} })
	got := a.withDeps(rest.Deps{}).createUpload(t, `{"size":1}`)
	wantEqual(t, "URL", got.URL, "https://s3.test/"+got.Object)
	wantEqual(t, "headers", got.Headers, map[string]string{"x-a": "b"})
}

func TestReferencesStoreEveryFieldAndReportEachMessage(t *testing.T) {
	a, payload := newUploadAPI(t), []byte("payload")
	a.ok(t, nil, "PATCH", orders, `{"delays":"allowed"}`)
	var out wire.ProduceAnswer
	a.ok(t, &out, "POST", orders+"/references", fmt.Sprintf(`{"references":[
		{"object":%q,"format":"payload","key":"c42","headers":{"a":"b"},"delay":0,"size":7,"checksum":%q},
		{"object":%q,"format":"batch"},
		{"object":"uploads/none","format":"payload"},
		{"object":%q,"format":"payload","size":8},
		{"object":%q,"format":"payload","delay":60}]}`,
		a.upload(t, payload), blob.FormatChecksum(blob.CRC32C(payload)),
		a.upload(t, encoded(t, batch.CodecNone, batch.Record{}, batch.Record{}, batch.Record{Body: []byte("third")})),
		a.upload(t, payload), a.upload(t, payload)))
	if len(out.Results) != 7 {
		t.Fatalf("got %+v, want 7 results", out.Results)
	}
	first := get[wire.Message](t, a, orders+"/messages/"+out.Results[0].ID)
	wantEqual(t, "key and header of the payload", first.Key+" "+first.Headers["a"], "c42 b")
	wantEqual(t, "last body of the batch", *get[wire.Message](t, a, orders+"/messages/"+out.Results[3].ID).Body, "third")
	// The batch's results shift the position of later ones, which must not affect their field names.
	if e := out.Results[4].Error; e == nil || e.Details.Field != "object" {
		t.Errorf("missing object: got %+v, want an error for the field object", e)
	}
	if out.Results[5].Error == nil || out.Results[6].DelayedID == "" {
		t.Errorf("got %+v, want an error for the wrong size and then a delayed message", out.Results[5:])
	}
}
