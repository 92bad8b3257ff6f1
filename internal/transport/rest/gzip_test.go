package rest_test

import (
	"bytes"
	"compress/gzip"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func zipped(t *testing.T, text string) string {
	t.Helper()
	var out strings.Builder
	zip := gzip.NewWriter(&out)
	if _, err := io.WriteString(zip, text); err != nil || zip.Close() != nil {
		t.Fatal(err)
	}
	return out.String()
}

func TestGzipRequestIsDecompressedOrRejected(t *testing.T) {
	call := func(body, encoding string) (*api, response) {
		a := newAPI(t)
		r := httptest.NewRequest("POST", "/v1/topics/orders/messages", io.MultiReader(strings.NewReader(body))) // of unknown length
		r.Header.Set("Content-Encoding", encoding)
		got := a.send(t, r, "")
		return a, got
	}
	good := zipped(t, `{"messages":[{"body":"hello"}]}`)
	a, got := call(good, "GZip")
	if got.StatusCode != 200 || *a.claim(t, "")[0].Body != "hello" {
		t.Errorf("got %d %s, want the decompressed message to be stored", got.StatusCode, got.body)
	}
	for name, c := range map[string]struct {
		body, encoding string
		code           queue.Code
	}{
		"not compressed":    {`{"messages":[{}]}`, "gzip", queue.CodeInvalidArgument},
		"cut off":           {good[:len(good)-9], "gzip", queue.CodeInvalidArgument},
		"damaged":           {good[:len(good)-6] + "xxxxxx", "gzip", queue.CodeInvalidArgument},
		"nothing":           {"", "gzip", queue.CodeInvalidArgument},
		"twice":             {good, "gzip, gzip", queue.CodeUnsupportedMediaType},
		"too large inside":  {zipped(t, strings.Repeat(" ", queue.MaxRequestBytes+1)), "gzip", queue.CodeTooLarge},
		"endless, of empty": {strings.Repeat(zipped(t, ""), queue.MaxRequestBytes/20), "gzip", queue.CodeInvalidArgument},
	} {
		if _, got := call(c.body, c.encoding); got.apiError().Code != c.code {
			t.Errorf("%s: got %d %s, want %s", name, got.StatusCode, got.body, c.code)
		}
	}
}

// Large responses are compressed without loss for clients that accept it. All others are sent unchanged.
func TestLargeResponsesAreCompressed(t *testing.T) {
	a := newAPI(t)
	large := batch.Record{Body: bytes.Repeat([]byte("abcdefgh"), 100_000)}
	a.deliveries = []logview.Delivery{deliver(encoded(t, batch.CodecNone, large, large), 2)}
	s := httptest.NewServer(a.handler)
	defer s.Close()
	for _, c := range []struct {
		method, path, accept, encoding string
		want                           bool
	}{
		{"GET", "/v1/openapi.yaml", "", "gzip", true},
		{"GET", "/v1/openapi.yaml", "", "br, *;q=0.1", true},
		{"GET", "/v1/openapi.yaml", "", "gzip;q=0, *", false},
		{"GET", "/v1/openapi.yaml", "", "identity", false},
		{"HEAD", "/v1/openapi.yaml", "", "gzip", false},
		{"GET", "/healthz", "", "gzip", false},
		{"POST", craftedClaims, "", "gzip", true},
		{"POST", craftedClaims, wire.MediaTypeBatch, "gzip", false},
	} {
		fetch := func(encoding string) (*http.Response, []byte) {
			r, err := http.NewRequestWithContext(t.Context(), c.method, s.URL+c.path, nil)
			if err != nil {
				t.Fatal(err)
			}
			r.Header.Set("Accept", c.accept)
			r.Header.Set("Accept-Encoding", encoding)
			resp, err := s.Client().Do(r)
			if err != nil {
				t.Fatal(err)
			}
			defer func() { _ = resp.Body.Close() }()
			body, err := io.ReadAll(resp.Body)
			if err != nil {
				t.Fatal(err)
			}
			return resp, body
		}
		_, plain := fetch("identity")
		resp, got := fetch(c.encoding)
		if want := c.accept == ""; want != strings.Contains(resp.Header.Get("Vary"), "Accept-Encoding") {
			t.Errorf("%+v: got Vary %q, want Accept-Encoding in it: %t", c, resp.Header.Get("Vary"), want)
		}
		if is := resp.Header.Get("Content-Encoding") == "gzip"; is != c.want {
			t.Errorf("%+v: got the headers %v, want gzip: %t", c, resp.Header, c.want)
			continue
		}
		if c.want {
			if len(got) > len(plain)/2 {
				t.Errorf("%+v: compressed to %d of %d bytes, want at most half", c, len(got), len(plain))
			}
			zip, err := gzip.NewReader(bytes.NewReader(got))
			if err != nil {
				t.Fatal(err)
			}
			if got, err = io.ReadAll(zip); err != nil {
				t.Errorf("%+v: %v", c, err)
			}
		}
		if !bytes.Equal(got, plain) {
			t.Errorf("%+v: the response differs from the uncompressed one", c)
		}
	}
}

func BenchmarkCompressedResponse(b *testing.B) {
	handler := newAPI(b).handler
	r := httptest.NewRequest("GET", "/v1/openapi.yaml", nil)
	r.Header.Set("Accept-Encoding", "gzip")
	b.ReportAllocs()
	for b.Loop() {
		handler.ServeHTTP(discard{http.Header{}}, r)
	}
}
