package s3blob_test

import (
	"bytes"
	"context"
	"crypto/md5"
	"encoding/base64"
	"io"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/s3blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TestPresignedForm pins what a client has to send.
func TestPresignedForm(t *testing.T) {
	now := time.Date(2026, 11, 30, 12, 0, 0, 999, time.UTC)
	e := endpoint{url: "http://s3.test", key: "key", secret: "secret"}
	s := newStore(t, e.client(nil), "bucket", s3blob.Options{Clock: func() time.Time { return now }})
	ctx := context.Background()
	cases := []struct {
		name     string
		expected blob.Expected
		headers  map[string]string
		signed   string
	}{
		{
			"with a checksum",
			blob.Expected{Size: 9, CRC32C: 0xe3069283, HasCRC32C: true},
			map[string]string{"Content-Length": "9", "If-None-Match": "*", "X-Amz-Checksum-Crc32c": "4waSgw=="},
			"X-Amz-SignedHeaders=content-length%3Bhost%3Bif-none-match%3Bx-amz-checksum-crc32c",
		},
		{
			"without one",
			blob.Expected{Size: 9},
			map[string]string{"Content-Length": "9", "If-None-Match": "*"},
			"X-Amz-SignedHeaders=content-length%3Bhost%3Bif-none-match&",
		},
		{
			"of nothing, whose length cannot be signed",
			blob.Expected{},
			map[string]string{"Content-Md5": "1B2M2Y8AsgTpgAmY7PhCfg==", "If-None-Match": "*", "X-Amz-Checksum-Crc32c": "AAAAAA=="},
			"X-Amz-SignedHeaders=content-md5%3Bhost%3Bif-none-match%3Bx-amz-checksum-crc32c",
		},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			req, err := s.PresignPut(ctx, "uploads/a.b", c.expected, now.Add(90*time.Second))
			if err != nil {
				t.Fatal(err)
			}
			if req.Method != http.MethodPut || len(req.Headers) != len(c.headers) {
				t.Errorf("%+v", req)
			}
			for name, value := range c.headers {
				if req.Headers[name] != value {
					t.Errorf("header %s is %q, want %q", name, req.Headers[name], value)
				}
			}
			for _, part := range []string{"http://s3.test/bucket/uploads/a.b?", "X-Amz-Date=20261130T120000Z", "X-Amz-Expires=90&", c.signed} {
				if !strings.Contains(req.URL, part) {
					t.Errorf("%q is not in %s", part, req.URL)
				}
			}
			if strings.Contains(req.URL, "crc32=") {
				t.Errorf("the SDK added a checksum of nothing: %s", req.URL)
			}
		})
	}
	req, err := s.PresignGet(ctx, "uploads/a.b", "", now.Add(time.Minute))
	if err != nil || req.Method != http.MethodGet || len(req.Headers) != 0 || !strings.Contains(req.URL, "X-Amz-SignedHeaders=host&") {
		t.Fatalf("%+v, %v", req, err)
	}
	for name, expires := range map[string]time.Time{"past": now.Add(-time.Second), "now": now, "far": now.Add(8 * 24 * time.Hour)} {
		if _, err = s.PresignGet(ctx, "uploads/a", "", expires); !queue.Is(err, queue.KindInvalid) {
			t.Errorf("%s: %v", name, err)
		}
	}
	if _, err = s.PresignPut(ctx, "../a", blob.Expected{}, now.Add(time.Minute)); !queue.Is(err, queue.KindInvalid) {
		t.Error(err)
	}
	if _, err = s.PresignPut(ctx, "a", blob.Expected{Size: queue.MaxUploadBytes + 1}, now.Add(time.Minute)); !queue.Is(err, queue.KindTooLarge) {
		t.Error(err)
	}
}

// call sends a presigned request and retries connection errors. A server may reject a PUT and disconnect before it has
// read the body, and the client may then see either the response or a broken connection.
func call(t *testing.T, req blob.Request, body []byte) (status int, respBody []byte, head http.Header) {
	t.Helper()
	const maxAttempts = 20
	var err error
	for range maxAttempts {
		if status, respBody, head, err = callOnce(req, body); err == nil {
			return status, respBody, head
		}
	}
	t.Fatal(err)
	return 0, nil, nil
}

func callOnce(req blob.Request, body []byte) (status int, respBody []byte, head http.Header, err error) {
	r, err := http.NewRequestWithContext(context.Background(), req.Method, req.URL, bytes.NewReader(body))
	if err != nil {
		return 0, nil, nil, err
	}
	for name, value := range req.Headers {
		if name != "Content-Length" { // net/http sets it from the body
			r.Header.Set(name, value)
		}
	}
	resp, err := http.DefaultClient.Do(r)
	if err != nil {
		return 0, nil, nil, err
	}
	defer resp.Body.Close() //nolint:errcheck // only read
	respBody, err = io.ReadAll(resp.Body)
	return resp.StatusCode, respBody, resp.Header, err
}

// TestPresigned uploads and downloads objects with valid URLs.
func TestPresigned(t *testing.T) { presigned(t, startFake(t)) }

func presigned(t *testing.T, e endpoint) {
	ctx := context.Background()
	s := newStore(t, e.client(nil), newBucket(t, e), e.options())
	expires := time.Now().Add(time.Minute)
	for key, data := range map[string][]byte{"uploads/a": []byte("0123456789"), "uploads/deep/er.b": randomBytes(1 << 20), "uploads/none": nil} {
		for _, hasSum := range []bool{true, false} {
			if !hasSum {
				key += "-free"
			}
			expected := blob.Expected{Size: int64(len(data)), CRC32C: blob.CRC32C(data), HasCRC32C: hasSum}
			req, err := s.PresignPut(ctx, key, expected, expires)
			if err != nil {
				t.Fatal(err)
			}
			if status, respBody, _ := call(t, req, data); status != http.StatusOK {
				t.Fatalf("put %s: %d %s", key, status, respBody)
			}
			info, err := s.Head(ctx, key)
			if err != nil || info.Size != expected.Size || !info.UnknownCRC32C && info.CRC32C != expected.CRC32C ||
				info.UnknownCRC32C && hasSum && !e.ignoresCRC {
				t.Fatalf("head %s: %+v, %v", key, info, err)
			}
			if status, respBody, _ := call(t, req, data); status != http.StatusPreconditionFailed {
				t.Fatalf("put %s again: %d %s", key, status, respBody)
			}
			get, err := s.PresignGet(ctx, key, "", expires)
			if err != nil {
				t.Fatal(err)
			}
			status, respBody, head := call(t, get, nil)
			if status != http.StatusOK || !bytes.Equal(respBody, data) {
				t.Fatalf("get %s: %d, %d bytes", key, status, len(respBody))
			}
			if head.Get("Content-Type") != "application/octet-stream" || head.Get("Content-Disposition") != "attachment" {
				t.Errorf("a browser may run it: %v", head)
			}
			if len(data) == 0 {
				continue
			}
			get.Headers = map[string]string{"Range": "bytes=3-5"}
			status, respBody, _ = call(t, get, nil)
			if status != http.StatusPartialContent || !bytes.Equal(respBody, data[3:6]) {
				t.Fatalf("get a range of %s: %d %q", key, status, respBody)
			}
		}
	}
}

// tamperedURLs sends requests that differ from what was signed. It needs a real server, because gofakes3 does not
// verify signatures.
func tamperedURLs(t *testing.T, e endpoint) {
	ctx := context.Background()
	client := e.client(nil)
	bucket := newBucket(t, e)
	s := newStore(t, client, bucket, e.options())
	past := newStore(t, client, bucket, s3blob.Options{Clock: func() time.Time { return time.Now().Add(-time.Hour) }})
	data := []byte("123456789")
	other := []byte("987654321")
	expected := blob.Expected{Size: 9, CRC32C: blob.CRC32C(data), HasCRC32C: true}
	expires := time.Now().Add(time.Minute)
	key, err := s.Create(ctx, blob.PrefixBatches, data)
	if err != nil {
		t.Fatal(err)
	}
	put := func(s *s3blob.Store, expected blob.Expected, expires time.Time) blob.Request {
		req, err := s.PresignPut(ctx, "uploads/a", expected, expires)
		if err != nil {
			t.Fatal(err)
		}
		return req
	}
	get := func(s *s3blob.Store, expires time.Time) blob.Request {
		req, err := s.PresignGet(ctx, key, "", expires)
		if err != nil {
			t.Fatal(err)
		}
		return req
	}
	without := func(req blob.Request, header string) blob.Request { delete(req.Headers, header); return req }
	header := func(req blob.Request, name, value string) blob.Request { req.Headers[name] = value; return req }
	url := func(req blob.Request, from, to string) blob.Request {
		if !strings.Contains(req.URL, from) {
			t.Fatalf("%q is not in %s", from, req.URL)
		}
		req.URL = strings.Replace(req.URL, from, to, 1)
		return req
	}
	method := func(req blob.Request, method string) blob.Request { req.Method = method; return req }
	free := blob.Expected{Size: 9}
	up, err := s.StartMultipart(ctx, "uploads/a", blob.PartBytes+9, "")
	if err != nil {
		t.Fatal(err)
	}
	otherUp, err := s.StartMultipart(ctx, "uploads/a", 9, "")
	if err != nil {
		t.Fatal(err)
	}
	part := func() blob.Request { return presignPart(t, s, up, 2, data) }
	const sameCRCAsNothing = "\xab\x9b\xe0\x9b"
	cases := []struct {
		name string
		req  blob.Request
		body []byte
		want int
	}{
		{"put: another key", url(put(s, expected, expires), "uploads", "batches"), data, 403},
		{"put: signature", url(put(s, expected, expires), "X-Amz-Signature=", "X-Amz-Signature=0"), data, 403},
		{"put: later expiry", url(put(s, expected, expires), "X-Amz-Expires=", "X-Amz-Expires=1"), data, 403},
		{"put: expired", put(past, expected, time.Now().Add(-time.Minute)), data, 403},
		{"put: longer", put(s, free, expires), append([]byte("more"), data...), 403},
		{"put: shorter", put(s, free, expires), data[:8], 403},
		{"put: empty", put(s, free, expires), nil, 403},
		{"put: more than nothing", put(s, blob.Expected{}, expires), data, 400},
		{"put: more than nothing, with the same CRC", put(s, blob.Expected{}, expires), []byte(sameCRCAsNothing), 400},
		{"put: other bytes", put(s, expected, expires), other, 400},
		{"put: other bytes and their checksum", header(put(s, expected, expires), checksumHeader, sumOf(other)), other, 403},
		{"put: no checksum", without(put(s, expected, expires), checksumHeader), other, 403},
		{"put: no condition", without(put(s, expected, expires), "If-None-Match"), data, 403},
		{"put: as a get", method(put(s, expected, expires), http.MethodGet), nil, 403},
		{"put: as a delete", method(put(s, expected, expires), http.MethodDelete), nil, 403},
		{"part: another key", url(part(), "uploads/a", "uploads/b"), data, 403},
		{"part: another upload", url(part(), up.ID, otherUp.ID), data, 403},
		{"part: another number", url(part(), "partNumber=2", "partNumber=1"), data, 403},
		{"part: shorter", part(), data[:8], 403},
		{"part: other bytes and their checksum", header(part(), checksumHeader, sumOf(other)), other, 403},
		{"part: as an abort", method(url(part(), "partNumber=2", "unused=2"), http.MethodDelete), nil, 403},
		{"get: another key", url(get(s, expires), "batches", "segments"), nil, 403},
		{"get: signature", url(get(s, expires), "X-Amz-Signature=", "X-Amz-Signature=0"), nil, 403},
		{"get: later expiry", url(get(s, expires), "X-Amz-Expires=", "X-Amz-Expires=1"), nil, 403},
		{"get: expired", get(past, time.Now().Add(-time.Minute)), nil, 403},
		{"get: as a put", method(get(s, expires), http.MethodPut), data, 403},
		{"get: as a delete", method(get(s, expires), http.MethodDelete), nil, 403},
		{"get: to run in a browser", url(get(s, expires), "application%2Foctet-stream", "text%2Fhtml"), nil, 403},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			status, respBody, _ := call(t, c.req, c.body)
			if e.ignoresCRC && c.name == "put: other bytes" {
				// Without an MD5 the store accepts the upload, so Head must not vouch for the announced checksum.
				if info, err := s.Head(ctx, "uploads/a"); err != nil || !info.UnknownCRC32C {
					t.Errorf("head: %+v, %v", info, err)
				}
				if err := s.Delete(ctx, "uploads/a"); err != nil {
					t.Fatal(err)
				}
				return
			}
			// MinIO responds with 400 if a signed header is missing.
			if status != c.want && (status != http.StatusBadRequest || !bytes.Contains(respBody, []byte("AccessDenied"))) {
				t.Errorf("got status %d, want %d: %s", status, c.want, respBody)
			}
			if bytes.Equal(respBody, data) {
				t.Error("the response leaked the object")
			}
			if _, err := s.Head(ctx, "uploads/a"); !queue.Is(err, queue.KindNotFound) {
				t.Fatalf("head: %v", err)
			}
		})
	}
	if got, err := s.Get(ctx, key, blob.Span{}, nil); err != nil || !bytes.Equal(got, data) {
		t.Fatalf("the object became %q, %v", got, err)
	}
	// An unmodified request must succeed, or the rejections above would prove nothing.
	if status, respBody, _ := call(t, put(s, expected, expires), data); status != http.StatusOK {
		t.Fatalf("%d %s", status, respBody)
	}
	wantStatus(t, part(), data, http.StatusOK)
}

func wantStatus(t *testing.T, req blob.Request, body []byte, want int) {
	t.Helper()
	if status, respBody, _ := call(t, req, body); status != want {
		t.Fatalf("got status %d, want %d: %s", status, want, respBody)
	}
}

// announce returns what a client that sends both checksums announces for data.
func announce(data []byte) blob.Expected {
	sum := md5.Sum(data)
	return blob.Expected{
		Size: int64(len(data)), CRC32C: blob.CRC32C(data), HasCRC32C: true, MD5: base64.StdEncoding.EncodeToString(sum[:]),
	}
}

func presignPart(t *testing.T, s *s3blob.Store, up blob.Multipart, number int, data []byte) blob.Request {
	t.Helper()
	req, err := s.PresignPart(t.Context(), up, number, announce(data), time.Now().Add(time.Minute))
	if err != nil {
		t.Fatal(err)
	}
	return req
}

func presignPut(t *testing.T, s *s3blob.Store, key string, data []byte) blob.Request {
	t.Helper()
	req, err := s.PresignPut(t.Context(), key, announce(data), time.Now().Add(time.Minute))
	if err != nil {
		t.Fatal(err)
	}
	return req
}

func TestMD5IsSignedOnlyWithFallbackChecksums(t *testing.T) {
	for fallback, signed := range map[bool]string{false: "content-length%3Bhost%3B", true: "content-length%3Bcontent-md5%3Bhost%3B"} {
		e := endpoint{url: "http://127.0.0.1:1", key: "key", secret: "secret", fallback: fallback}
		s, data := newStore(t, e.client(nil), "bucket", e.options()), []byte("123456789")
		if s.RequiresMD5() != fallback {
			t.Errorf("RequiresMD5 is not %t", fallback)
		}
		for rest, req := range map[string]blob.Request{
			"if-none-match%3Bx-amz-checksum-crc32c&": presignPut(t, s, "uploads/a", data),
			"x-amz-checksum-crc32c&":                 presignPart(t, s, blob.Multipart{Key: "uploads/a", ID: "id", Size: 9}, 1, data),
		} {
			if !strings.Contains(req.URL, "SignedHeaders="+signed+rest) || fallback && req.Headers["Content-Md5"] != "JfnnlDI7RTiF9RgfG2JNCw==" {
				t.Errorf("fallback %t: %+v", fallback, req)
			}
		}
	}
}

func TestCorruptedUploads(t *testing.T) { corruptedUploads(t, startFake(t)) }

// corruptedUploads flips a bit between the client and the store.
func corruptedUploads(t *testing.T, e endpoint) {
	s := newStore(t, e.client(nil), newBucket(t, e), e.options())
	data, flipped := []byte("123456789"), []byte("123456788")
	up, err := s.StartMultipart(t.Context(), "uploads/parts", 9, "")
	if err != nil {
		t.Fatal(err)
	}
	put, part := presignPut(t, s, "uploads/whole", data), presignPart(t, s, up, 1, data)
	wantStatus(t, put, flipped, http.StatusBadRequest)
	wantStatus(t, part, flipped, http.StatusBadRequest)
	if _, err := s.CompleteMultipart(t.Context(), up, blob.CRC32C(data)); queue.CodeOf(err) != queue.CodeObjectInvalid {
		t.Fatalf("completion without the part: %v", err)
	}
	wantStatus(t, put, data, http.StatusOK)
	wantStatus(t, part, data, http.StatusOK)
	if _, err := s.CompleteMultipart(t.Context(), up, blob.CRC32C(data)); err != nil {
		t.Fatal(err)
	}
	for _, key := range []string{"uploads/whole", "uploads/parts"} {
		if got, err := s.Get(t.Context(), key, blob.Span{}, nil); err != nil || !bytes.Equal(got, data) {
			t.Errorf("%s: %q, %v", key, got, err)
		}
	}
}

func TestTypesAndEncodings(t *testing.T) { typesAndEncodings(t, startFake(t)) }

// typesAndEncodings uploads with headers that are not signed, and downloads with nothing but the URL.
func typesAndEncodings(t *testing.T, e endpoint) {
	s := newStore(t, e.client(nil), newBucket(t, e), e.options())
	data := []byte("not compressed")
	for i, c := range []struct{ sent, served string }{
		{"video/mp4", "video/mp4"}, {"text/html; charset=utf-8", blob.UnknownType}, {blob.UnknownType, blob.UnknownType}, {"", blob.UnknownType},
	} {
		key := "uploads/" + strconv.Itoa(i)
		put := presignPut(t, s, key, data)
		put.Headers["Content-Encoding"] = "gzip"
		if c.sent != "" {
			put.Headers["Content-Type"] = c.sent
		}
		wantStatus(t, put, data, http.StatusOK)
		info, err := s.Head(t.Context(), key)
		guessed := e.guessesTypes && c.sent == ""
		if err != nil || info.ContentType == "" || !guessed && blob.DeclaredType(info.ContentType) != blob.DeclaredType(c.sent) {
			t.Errorf("head of type %q: %+v, %v", c.sent, info, err)
		}
		if got, err := s.Get(t.Context(), key, blob.Span{}, nil); err != nil || !bytes.Equal(got, data) {
			t.Errorf("get: %q, %v", got, err)
		}
		get, err := s.PresignGet(t.Context(), key, c.sent, time.Now().Add(time.Minute))
		if err != nil {
			t.Fatal(err)
		}
		status, body, head := call(t, blob.Request{Method: http.MethodGet, URL: get.URL}, nil)
		if status != http.StatusOK || !bytes.Equal(body, data) || head.Get("Content-Encoding") != "identity" ||
			head.Get("Content-Type") != c.served || head.Get("Content-Disposition") != "attachment" {
			t.Errorf("download of type %q: %d %q %v", c.sent, status, body, head)
		}
	}
}
