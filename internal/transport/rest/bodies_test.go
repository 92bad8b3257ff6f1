package rest_test

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TestRefusalReachesWhoSendsFirst: clients such as Python's read nothing before they have sent everything.
func TestRefusalReachesWhoSendsFirst(t *testing.T) {
	s := httptest.NewServer(newAPI(t, func(d *rest.Deps) { d.Token = "secret" }).handler)
	defer s.Close()
	for _, c := range []struct {
		path, token string
		size        int
		want        queue.Code
	}{
		{"/v1/topics/orders/messages", "secret", 12_000_000, queue.CodeTooLarge},
		{"/v1/topics/orders/messages", "secret", 15_000_000, queue.CodeTooLarge},
		{"/v1/topics/orders/messages", "wrong", 9_000_000, queue.CodeUnauthorized},
		{"/v1/nothing", "secret", 9_000_000, queue.CodeRouteNotFound},
	} {
		for _, chunked := range []bool{false, true} {
			conn, err := net.Dial("tcp", s.Listener.Addr().String())
			if err != nil {
				t.Fatal(err)
			}
			_ = conn.SetDeadline(time.Now().Add(20 * time.Second))
			length, body := fmt.Sprintf("Content-Length: %d", c.size), io.WriteCloser(nopCloser{conn})
			if chunked {
				length, body = "Transfer-Encoding: chunked", httputil.NewChunkedWriter(conn)
			}
			_, _ = fmt.Fprintf(conn, "POST %s HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer %s\r\n%s\r\n\r\n", c.path, c.token, length)
			_, err = io.Copy(body, io.LimitReader(neverEnding(' '), int64(c.size)))
			if err == nil {
				err = body.Close()
			}
			if err == nil && chunked {
				_, err = io.WriteString(conn, "\r\n")
			}
			if err != nil {
				t.Errorf("%+v, chunked %v: sending: %v", c, chunked, err)
			}
			resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
			if err != nil {
				t.Fatalf("%+v, chunked %v: %v", c, chunked, err)
			}
			var answer wire.ErrorAnswer
			if err := json.NewDecoder(resp.Body).Decode(&answer); err != nil || answer.Error.Code != c.want {
				t.Errorf("%+v, chunked %v: %d %v, %v", c, chunked, resp.StatusCode, answer, err)
			}
			_ = conn.Close()
		}
	}
}

type nopCloser struct{ io.Writer }

func (nopCloser) Close() error { return nil }

type neverEnding byte

func (b neverEnding) Read(p []byte) (int, error) {
	for i := range p {
		p[i] = byte(b)
	}
	return len(p), nil
}

// TestEndlessBody: who never stops sending is told so while it sends, and is disconnected.
func TestEndlessBody(t *testing.T) {
	for _, length := range []string{"Transfer-Encoding: chunked", "Content-Length: 1000000000000"} {
		conn := dialImpatient(t, newAPI(t))
		_, _ = fmt.Fprintf(conn, "POST /v1/topics/orders/messages HTTP/1.1\r\nHost: x\r\n%s\r\n\r\n", length)
		sent := make(chan struct{})
		go func() {
			body := io.Writer(conn)
			if strings.HasSuffix(length, "chunked") {
				body = httputil.NewChunkedWriter(conn)
			}
			defer close(sent)
			_, _ = io.Copy(body, neverEnding(' '))
		}()
		resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
		if err != nil || resp.StatusCode != http.StatusRequestEntityTooLarge {
			t.Fatalf("%s: %v, %v", length, resp, err)
		}
		select {
		case <-sent:
		case <-time.After(10 * time.Second):
			t.Errorf("%s: it still sends", length)
		}
	}
}

// TestBodiesAsTheyAreSaved: what editors and shells do to a JSON file is forgiven or named.
func TestBodiesAsTheyAreSaved(t *testing.T) {
	for body, want := range map[string]string{
		"\ufeff" + `{"messages":[{"body":"a"}]}`:  "",
		"\x1f\x8b\x08\x00\x00":                    "request: is compressed with gzip; say so with Content-Encoding: gzip",
		"\xff\xfe{\x00}\x00":                      "request: is UTF-16 or UTF-32; send it as UTF-8",
		"\x00{\x00}":                              "request: is UTF-16 or UTF-32; send it as UTF-8",
		`{"messages":[{"body":"a"},]}`:            "request: invalid JSON at byte 26: a comma before ]",
		"{\"messages\":[{\"body\":\"a\"}\n,\n ]}": "request: invalid JSON at byte 29: a comma before ]",
	} {
		const target = "/v1/topics/orders/messages" // in sendTo, because the spec has no byte order mark
		if got := newAPI(t).sendTo(t, httptest.NewRequest(http.MethodPost, "/", strings.NewReader(body)), target); got.apiError().Message != want {
			t.Errorf("%q: %s, want %q", body, got.body, want)
		}
	}
}
