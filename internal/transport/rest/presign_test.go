package rest_test

import (
	"bytes"
	"context"
	"fmt"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// newObjectAPI is newAPI with the real handler for presigned URLs.
func newObjectAPI(t *testing.T) *api {
	a := newAPIOn(teststore.New(t, teststore.Options{}))
	a.CreateTopic("orders", topics.Config{})
	a.Subscribe("orders", "billing", topics.SubscriptionConfig{})
	return a
}

func checksumOf(data []byte) string { return blob.FormatChecksum(blob.CRC32C(data)) }

// uploadStep sends a request to POST uploads that must succeed.
func (a *api) uploadStep(t *testing.T, format string, args ...any) (out wire.UploadsAnswer) {
	t.Helper()
	a.ok(t, &out, "POST", orders+"/uploads", fmt.Sprintf(format, args...))
	return out
}

// uploadStepError sends a request to POST uploads that must fail.
func (a *api) uploadStepError(t *testing.T, format string, args ...any) *wire.Error {
	t.Helper()
	return new(a.do(t, "POST", orders+"/uploads", fmt.Sprintf(format, args...)).apiError())
}

func (a *api) signPart(t *testing.T, object string, number int, data []byte) wire.Upload {
	t.Helper()
	return a.uploadStep(t, `{"sign":{"object":%q,"parts":[{"number":%d,"checksum":%q}]}}`, object, number, checksumOf(data)).Uploads[0]
}

// submitBody submits an object as one body, with more fields of the reference.
func (a *api) submitBody(t *testing.T, object, fields string) wire.ProduceResult {
	t.Helper()
	var out wire.ProduceAnswer
	a.ok(t, &out, "POST", orders+"/references", fmt.Sprintf(`{"references":[{"object":%q,"format":"payload"%s}]}`, object, fields))
	return out.Results[0]
}

const completeStep = `{"complete":{"object":%q,"checksum":%q}}`

func TestMultipartUploadBecomesAMessage(t *testing.T) {
	a, data := newObjectAPI(t), bytes.Repeat([]byte("abcdefg"), blob.PartBytes/6)
	up := a.uploadStep(t, `{"start":{"size":%d,"content_type":"video/mp4"}}`, len(data)).Multipart
	wantEqual(t, "upload", *up, wire.Multipart{Object: up.Object, PartSize: blob.PartBytes, Parts: 2})
	first, second := data[:up.PartSize], data[up.PartSize:]

	last := a.signPart(t, up.Object, 2, second)
	wantEqual(t, "damaged part accepted", a.put(last, bytes.ToUpper(second)), false)
	wantEqual(t, "second part accepted", a.put(last, second), true)
	wantError(t, "without the first part", a.uploadStepError(t, completeStep, up.Object, checksumOf(data)), queue.CodeObjectInvalid, "")
	wantError(t, "submitted too early", a.submitBody(t, up.Object, "").Error, queue.CodeObjectNotFound, "object")

	expired := a.signPart(t, up.Object, 1, first)
	a.Advance(queue.PresignTTL)
	wantEqual(t, "expired URL accepted", a.put(expired, first), false)
	wantEqual(t, "first part accepted", a.put(a.signPart(t, up.Object, 1, first), first), true)
	wantError(t, "wrong checksum", a.uploadStepError(t, completeStep, up.Object, checksumOf(first)), queue.CodeObjectInvalid, "")
	for range 2 {
		a.uploadStep(t, completeStep, up.Object, checksumOf(data))
	}
	a.uploadStep(t, `{"abort":{"object":%q}}`, up.Object) // too late, so it does nothing

	wantEqual(t, "error", a.submitBody(t, up.Object, "").Error, nil)
	m := a.claim(t, `{"deliver":"reference"}`)[0]
	wantEqual(t, "headers", m.Headers, map[string]string{"content-type": "video/mp4"})
	wantEqual(t, "checksum", m.Reference.Checksum, checksumOf(data))
	w := httptest.NewRecorder()
	a.handler.ServeHTTP(w, httptest.NewRequest("GET", m.Reference.URL, nil))
	wantEqual(t, "body is whole", bytes.Equal(w.Body.Bytes(), data), true)
}

func TestAbortedUploadTakesNoMoreParts(t *testing.T) {
	a, data := newObjectAPI(t), []byte("part")
	object := a.uploadStep(t, `{"start":{"size":4}}`).Multipart.Object
	part := a.signPart(t, object, 1, data)
	for _, name := range []string{object, object, object + "x"} {
		a.uploadStep(t, `{"abort":{"object":%q}}`, name)
	}
	wantEqual(t, "part accepted", a.put(part, data), false)
	wantError(t, "complete", a.uploadStepError(t, completeStep, object, checksumOf(data)), queue.CodeObjectNotFound, "")
}

func TestMultipartUploadBelongsToItsTopic(t *testing.T) {
	a, data := newObjectAPI(t), []byte("part")
	a.CreateTopic("other", topics.Config{})
	object := a.uploadStep(t, `{"start":{"size":4}}`).Multipart.Object
	wantEqual(t, "part accepted", a.put(a.signPart(t, object, 1, data), data), true)
	for _, body := range []string{
		fmt.Sprintf(`{"sign":{"object":%q,"parts":[{"number":1,"checksum":"crc32c:00000000"}]}}`, object),
		fmt.Sprintf(completeStep, object, checksumOf(data)),
	} {
		wantError(t, body, new(a.do(t, "POST", "/v1/topics/other/uploads", body).apiError()), queue.CodeObjectNotFound, "object")
	}
	a.ok(t, new(wire.UploadsAnswer), "POST", "/v1/topics/other/uploads", fmt.Sprintf(`{"abort":{"object":%q}}`, object))
	a.uploadStep(t, completeStep, object, checksumOf(data))
	wantError(t, "note as a body", a.submitBody(t, blob.NoteKey(object), "").Error, queue.CodeObjectNotFound, "object")
}

func TestInvalidUploadStepsNameTheirField(t *testing.T) {
	a := newObjectAPI(t)
	object := a.uploadStep(t, `{"start":{"size":4}}`).Multipart.Object
	sign := func(parts string) string { return fmt.Sprintf(`{"sign":{"object":%q,"parts":[%s]}}`, object, parts) }
	const part = `{"number":1,"checksum":"crc32c:00000000"}`
	for body, field := range map[string]string{
		`{}`: "objects",
		`{"objects":[{"size":1}],"start":{"size":1}}`: "body",
		`{"start":{}}`: "start.size",
		`{"start":{"size":1,"content_type":"mp4"}}`: "start.content_type",
		sign(""): "sign.parts",
		sign(part + strings.Repeat(","+part, queue.MaxReferences)): "sign.parts",
		sign(part + `,{"number":2,"checksum":"crc32c:00000000"}`):  "sign.parts[1].number",
		sign(`{"number":1}`): "sign.parts[0].checksum",
		sign(`{"number":1,"checksum":"crc32c:00000000","md5":"abc"}`): "sign.parts[0].md5",
		fmt.Sprintf(completeStep, object, ""):                         "complete.checksum",
		`{"abort":{}}`:                                                "object",
	} {
		wantError(t, body, a.uploadStepError(t, "%s", body), queue.CodeInvalidArgument, field)
	}
	wantError(t, "too large", a.uploadStepError(t, `{"start":{"size":%d}}`, int64(queue.MaxUploadBytes)+1), queue.CodeTooLarge, "start.size")
	a.skipSchemas = true // the request is invalid, but the response has status 200
	wantError(t, "MD5 in hexadecimal", a.createUpload(t, `{"size":0,"md5":"d41d8cd98f00b204e9800998ecf8427e"}`).Error, queue.CodeInvalidArgument, "md5")
}

func TestStoreCallsOfUploadsDoNotReadTheBody(t *testing.T) {
	a, data := newObjectAPI(t), []byte("part")
	a.upload(t, nil) // loads the topic
	var object string
	var part wire.Upload
	a.WantOps("start", "put object 1, start upload 1", func() { object = a.uploadStep(t, `{"start":{"size":4}}`).Multipart.Object })
	a.WantOps("sign", "get object 1", func() { part = a.signPart(t, object, 1, data) })
	a.put(part, data)
	a.WantOps("complete", "complete upload 1, get object 1", func() { a.uploadStep(t, completeStep, object, checksumOf(data)) })
	a.WantOps("abort", "abort upload 1, get object 1", func() { a.uploadStep(t, `{"abort":{"object":%q}}`, object) })
}

func TestTypeOfAPutReachesTheMessage(t *testing.T) {
	full := make([]string, queue.MaxHeaders)
	for i := range full {
		full[i] = fmt.Sprintf(`"h%d":""`, i)
	}
	for name, c := range map[string]struct{ sent, headers, want string }{
		"declared":             {"text/csv; charset=utf-8", "", "text/csv; charset=utf-8"},
		"none":                 {"", "", ""},
		"default of curl":      {"application/x-www-form-urlencoded", "", ""},
		"reference wins":       {"text/html", `"content-type":"text/plain"`, "text/plain"},
		"in another case too":  {"text/html", `"Content-Type":"text/plain"`, ""},
		"headers have no room": {"text/csv", strings.Join(full, ","), ""},
	} {
		t.Run(name, func(t *testing.T) {
			a := newObjectAPI(t)
			upload := a.createUpload(t, `{"size":1}`)
			upload.Headers = map[string]string{"Content-Type": c.sent}
			wantEqual(t, "accepted", a.put(upload, []byte("x")), true)
			wantEqual(t, "error", a.submitBody(t, upload.Object, `,"headers":{`+c.headers+`}`).Error, nil)
			wantEqual(t, "type", a.claim(t, "")[0].Headers["content-type"], c.want)
		})
	}
}

// plainBucket keeps types, as S3 does, but no checksums. It records the objects that are read.
type plainBucket struct {
	blob.Store
	read *[]string
}

func (b plainBucket) Head(ctx context.Context, key string) (blob.Info, error) {
	info, err := b.Store.Head(ctx, key)
	info.CRC32C, info.UnknownCRC32C, info.ContentType = 0, true, "audio/ogg"
	return info, err
}

func (b plainBucket) Get(ctx context.Context, key string, span blob.Span, dst []byte) ([]byte, error) {
	*b.read = append(*b.read, key)
	return b.Store.Get(ctx, key, span, dst)
}

func TestUploadWithoutAStoredChecksumIsNotReadBack(t *testing.T) {
	a, data := newObjectAPI(t), []byte("payload")
	object, read := a.upload(t, data), []string(nil)
	a.Restart(func(d *system.Deps) { d.Blob = plainBucket{d.Blob, &read} })
	a = a.withDeps(rest.Deps{})
	a.submitBody(t, object, "")
	a.submitBody(t, object, fmt.Sprintf(`,"size":7,"checksum":%q`, checksumOf(data)))
	got := a.claim(t, `{"deliver":"reference"}`)
	wantEqual(t, "checksums", []string{got[0].Reference.Checksum, got[1].Reference.Checksum}, []string{"", checksumOf(data)})
	wantEqual(t, "type", got[0].Headers["content-type"], "audio/ogg")
	wantEqual(t, "an upload or its note was read", slices.ContainsFunc(read, func(key string) bool { return strings.HasPrefix(key, object) }), false)
}

// md5Presigner puts the digest into a header, as the driver does for a store that ignores CRCs.
type md5Presigner struct{ teststore.Presigner }

func (md5Presigner) RequiresMD5() bool { return true }

func (md5Presigner) PresignPut(_ context.Context, key string, want blob.Expected, _ time.Time) (blob.Request, error) {
	return blob.Request{Method: "PUT", URL: "https://s3.test/" + key, Headers: map[string]string{"Content-Md5": want.MD5}}, nil
}

func (p md5Presigner) PresignPart(ctx context.Context, up blob.Multipart, _ int, want blob.Expected, expires time.Time) (blob.Request, error) {
	return p.PresignPut(ctx, up.Key, want, expires)
}

func TestStoreThatIgnoresCRCsAsksForMD5(t *testing.T) {
	const digest = "1B2M2Y8AsgTpgAmY7PhCfg=="
	a := newObjectAPI(t)
	wantEqual(t, "required by a data folder", a.uploadStep(t, `{"start":{"size":1}}`).MD5Required, false)
	a.Restart(func(d *system.Deps) { d.Presigner = md5Presigner{} })
	a = a.withDeps(rest.Deps{})
	started := a.uploadStep(t, `{"start":{"size":1}}`)
	wantEqual(t, "required at the start", started.MD5Required, true)
	for _, out := range []wire.UploadsAnswer{
		a.uploadStep(t, `{"objects":[{"size":1,"md5":%q}]}`, digest),
		a.uploadStep(t, `{"sign":{"object":%q,"parts":[{"number":1,"checksum":"crc32c:00000000","md5":%q}]}}`, started.Multipart.Object, digest),
	} {
		wantEqual(t, "required", out.MD5Required, true)
		wantEqual(t, "signed digest", out.Uploads[0].Headers["Content-Md5"], digest)
	}
}
