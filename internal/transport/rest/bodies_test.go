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
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/memnet"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// Some clients, such as Python's, read nothing until they have sent the whole request.
//
// The test needs the buffers of a real socket, and the server closes the connection if the client pauses for two seconds.
func TestRejectionReachesClientThatSendsBeforeReading_Slow(t *testing.T) {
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
			_ = conn.SetDeadline(time.Now().Add(wait.Limit))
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
			var failure wire.ErrorAnswer
			if err := json.NewDecoder(resp.Body).Decode(&failure); err != nil || failure.Error.Code != c.want {
				t.Errorf("%+v, chunked %v: got %d %v, %v, want %s", c, chunked, resp.StatusCode, failure, err, c.want)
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

// A client that never stops sending gets the error while it sends, and is disconnected.
func TestEndlessBodyIsRejected(t *testing.T) {
	for _, length := range []string{"Transfer-Encoding: chunked", "Content-Length: 1000000000000"} {
		faketime.Test(t, func(t *testing.T) {
			conn := memnet.Serve(t, rest.New(newAPI(t).Process.System, rest.Deps{StallTimeout: stallTimeout})).Dial()
			_, _ = fmt.Fprintf(conn, "POST /v1/topics/orders/messages HTTP/1.1\r\nHost: x\r\n%s\r\n\r\n", length)
			sent := make(chan struct{})
			go func() {
				defer close(sent)
				body := io.Writer(conn)
				if strings.HasSuffix(length, "chunked") {
					body = httputil.NewChunkedWriter(conn)
				}
				for {
					if _, err := io.CopyN(body, neverEnding(' '), 1<<20); err != nil {
						return
					}
					time.Sleep(stallTimeout / 20) // the bubble's clock stands still while the client sends
				}
			}()
			resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
			if err != nil || resp.StatusCode != http.StatusRequestEntityTooLarge {
				t.Errorf("%s: got %v, %v, want 413", length, resp, err)
			}
			go func() { _, _ = io.Copy(io.Discard, conn) }()
			select {
			case <-sent:
			case <-time.After(10 * stallTimeout):
				t.Errorf("%s: the client was not disconnected", length)
			}
		})
	}
}

// What editors and shells do to a JSON file is either tolerated or named in the error.
func TestCommonEncodingMistakesAreToleratedOrNamed(t *testing.T) {
	for body, want := range map[string]string{
		"\ufeff" + `{"messages":[{"body":"a"}]}`:  "",
		"\x1f\x8b\x08\x00\x00":                    "request: is compressed with gzip; set Content-Encoding: gzip",
		"\xff\xfe{\x00}\x00":                      "request: is UTF-16 or UTF-32; send it as UTF-8",
		"\x00{\x00}":                              "request: is UTF-16 or UTF-32; send it as UTF-8",
		`{"messages":[{"body":"a"},]}`:            "request: invalid JSON at byte 26: a comma before ]",
		"{\"messages\":[{\"body\":\"a\"}\n,\n ]}": "request: invalid JSON at byte 29: a comma before ]",
	} {
		const target = "/v1/topics/orders/messages" // sendTo skips validating the request, which a byte order mark would fail
		if got := newAPI(t).sendTo(t, httptest.NewRequest(http.MethodPost, "/", strings.NewReader(body)), target); got.apiError().Message != want {
			t.Errorf("%q: %s, want %q", body, got.body, want)
		}
	}
}

func TestBodiesOfUnknownLengthCountAgainstTheBudget(t *testing.T) {
	for name, body := range map[string]func(io.Reader) io.Reader{
		"declared":   func(r io.Reader) io.Reader { return r },
		"undeclared": func(r io.Reader) io.Reader { return io.MultiReader(r) },
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				a := newSystem(t, func(d *rest.Deps) { d.BodyBytes = 1 << 20 })
				a.CreateTopic("orders", topics.Config{})
				a.Subscribe("orders", "billing", topics.SubscriptionConfig{})
				call := func() int {
					w := httptest.NewRecorder()
					large := strings.NewReader(`{"wait":20}` + strings.Repeat(" ", 900<<10))
					a.handler.ServeHTTP(w, httptest.NewRequest(http.MethodPost, "/v1/topics/orders/subscriptions/billing/claims", body(large)))
					return w.Code
				}
				var first sync.WaitGroup
				defer first.Wait()
				first.Go(func() { call() })
				synctest.Wait()
				if code := call(); code != http.StatusTooManyRequests {
					t.Errorf("a second large body: got %d, want 429", code)
				}
			})
		})
	}
}
