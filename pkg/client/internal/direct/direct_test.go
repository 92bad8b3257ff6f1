//go:build unix

package direct

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httptrace"
	"net/url"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/tests/support/wait"
)

// fixture is a server and a Transport for it.
type fixture struct {
	*Transport
	server          *httptest.Server
	dials, requests atomic.Int32
	closed          chan struct{} // receives a value for each connection that the server sees closed
}

func newFixture(t *testing.T, secure bool, handler http.HandlerFunc) *fixture {
	t.Helper()
	f := &fixture{closed: make(chan struct{}, 16)}
	f.server = httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		f.requests.Add(1)
		handler(w, r)
	}))
	f.server.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError)
	f.server.Config.ConnState = func(_ net.Conn, state http.ConnState) {
		if state == http.StateClosed {
			f.closed <- struct{}{}
		}
	}
	if secure {
		f.server.StartTLS()
	} else {
		f.server.Start()
	}
	t.Cleanup(f.server.Close)
	endpoint, err := url.Parse(f.server.URL)
	if err != nil {
		t.Fatal(err)
	}
	f.Transport = New(endpoint, &http.Transport{
		DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
			f.dials.Add(1)
			return new(net.Dialer).DialContext(ctx, network, address)
		},
		TLSClientConfig:     f.server.Client().Transport.(*http.Transport).TLSClientConfig,
		MaxIdleConnsPerHost: 2, IdleConnTimeout: wait.Limit, ReadBufferSize: 4096,
	})
	t.Cleanup(f.CloseIdleConnections)
	return f
}

func (f *fixture) request(ctx context.Context, text string) *http.Request {
	req, _ := http.NewRequestWithContext(ctx, http.MethodPost, f.server.URL+"/a%2Fb?c=d", strings.NewReader(text))
	req.Header.Set("X-Test", "value")
	return req
}

func (f *fixture) post(ctx context.Context, text string) (string, error) {
	resp, err := f.Do(f.request(ctx, text))
	if err != nil {
		return "", err
	}
	content, err := io.ReadAll(resp.Body)
	return string(content), errors.Join(err, resp.Body.Close())
}

func (f *fixture) mustEcho(t *testing.T, text string) {
	t.Helper()
	if got, err := f.post(t.Context(), text); got != text || err != nil {
		t.Fatalf("got %.20q, %v; want %.20q", got, err, text)
	}
}

func (f *fixture) expect(t *testing.T, dials, requests int32) {
	t.Helper()
	if f.dials.Load() != dials || f.requests.Load() != requests {
		t.Errorf("got %d dials and %d requests, want %d and %d", f.dials.Load(), f.requests.Load(), dials, requests)
	}
}

func echo(w http.ResponseWriter, r *http.Request) {
	content, _ := io.ReadAll(r.Body)
	_, _ = w.Write(content)
}

func TestConnectionIsReusedUntilServerClosesIt(t *testing.T) {
	for _, secure := range []bool{false, true} {
		f := newFixture(t, secure, func(w http.ResponseWriter, r *http.Request) {
			if r.RequestURI != "/a%2Fb?c=d" || r.Header.Get("X-Test") != "value" {
				t.Errorf("got %s with %v", r.RequestURI, r.Header)
			}
			w.WriteHeader(http.StatusEarlyHints)
			echo(w, r)
		})
		f.mustEcho(t, "short")
		f.mustEcho(t, strings.Repeat("x", maxBodyBytes)) // the response is chunked
		f.mustEcho(t, "short")
		f.expect(t, 1, 3)

		f.server.CloseClientConnections()
		// Wait until the close has arrived, without consuming it.
		if err := f.idle.conns[0].raw.Read(func(fd uintptr) bool {
			_, _, err := syscall.Recvfrom(int(fd), make([]byte, 1), syscall.MSG_PEEK)
			return !errors.Is(err, syscall.EAGAIN)
		}); err != nil {
			t.Fatal(err)
		}
		f.mustEcho(t, "again")
		f.expect(t, 2, 4)
	}
}

func TestReceivedRequestIsNotRepeated(t *testing.T) {
	f := newFixture(t, false, func(w http.ResponseWriter, r *http.Request) {
		if r.ContentLength == int64(len("abort")) {
			panic(http.ErrAbortHandler)
		}
		echo(w, r)
	})
	f.mustEcho(t, "ok")
	if _, err := f.post(t.Context(), "abort"); err == nil {
		t.Error("got no error")
	}
	f.expect(t, 1, 2)
}

func TestConnectionIsNotReusedAfterBadResponse(t *testing.T) {
	const ok = "HTTP/1.1 200 OK\r\n"
	for name, c := range map[string]struct {
		response string
		fails    bool
	}{
		"close":        {ok + "Connection: close\r\nContent-Length: 1\r\n\r\nx", false},
		"surplus":      {ok + "Content-Length: 1\r\n\r\nxy", false},
		"truncated":    {ok + "Content-Length: 2\r\n\r\nx", true},
		"not HTTP":     {"hello\r\n\r\n", true},
		"large header": {ok + "A: " + strings.Repeat("a", maxHeaderBytes) + "\r\nContent-Length: 0\r\n\r\n", true},
	} {
		f := newFixture(t, false, func(w http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
			if socket, _, err := http.NewResponseController(w).Hijack(); err == nil {
				_, _ = io.WriteString(socket, c.response)
				_ = socket.Close()
			}
		})
		if _, err := f.post(t.Context(), "x"); (err != nil) != c.fails || f.idle.get() != nil {
			t.Errorf("%s: got error %v, want failure %t and no idle connection", name, err, c.fails)
		}
	}
}

func TestUnreadBodyClosesConnection(t *testing.T) {
	f := newFixture(t, false, echo)
	resp, err := f.Do(f.request(t.Context(), "unread"))
	if err != nil {
		t.Fatal(err)
	}
	_ = resp.Body.Close()
	f.mustEcho(t, "next")
	f.expect(t, 2, 2)
}

func TestCancellationInterruptsRequest(t *testing.T) {
	for _, afterHeaders := range []bool{false, true} {
		ctx, cancel := context.WithCancel(t.Context())
		f := newFixture(t, false, func(w http.ResponseWriter, r *http.Request) {
			echo(w, r)
			if r.ContentLength != int64(len("hang")) {
				return
			}
			if afterHeaders {
				_ = http.NewResponseController(w).Flush()
			} else {
				cancel()
			}
			<-r.Context().Done()
		})
		f.mustEcho(t, "ok")
		resp, err := f.Do(f.request(ctx, "hang"))
		cancel()
		if err == nil {
			_, err = io.ReadAll(resp.Body)
			_ = resp.Body.Close()
		}
		if !errors.Is(err, context.Canceled) {
			t.Errorf("after headers %t: got %v, want a cancellation", afterHeaders, err)
		}
		f.mustEcho(t, "ok")
		f.expect(t, 2, 3)
	}
}

func TestIdleConnectionsAreClosed(t *testing.T) {
	f := newFixture(t, false, echo)
	f.mustEcho(t, "closed by the caller")
	f.CloseIdleConnections()
	wait.Receive(t, "the connection to close", f.closed)
	resp, err := f.Do(f.request(t.Context(), "in flight during the close"))
	if err != nil {
		t.Fatal(err)
	}
	f.CloseIdleConnections()
	_, _ = io.Copy(io.Discard, resp.Body)
	_ = resp.Body.Close()
	wait.Receive(t, "the connection to close", f.closed)
	f.idle.timeout = time.Millisecond
	f.mustEcho(t, "closed by the timeout")
	wait.Receive(t, "the connection to close", f.closed)
	f.idle.limit = 0
	f.mustEcho(t, "closed by the limit")
	if f.idle.get() != nil {
		t.Error("the pool exceeds its limit")
	}
	f.expect(t, 4, 4)
}

func TestCertificateIsVerified(t *testing.T) {
	f := newFixture(t, true, echo)
	f.settings.TLSClientConfig = nil
	_, err := f.post(t.Context(), "x")
	if _, ok := errors.AsType[*tls.CertificateVerificationError](err); !ok {
		t.Errorf("got %v, want a certificate error", err)
	}
	f.expect(t, 1, 0)
}

func TestOtherRequestsAreLeftToNetHTTP(t *testing.T) {
	f := newFixture(t, false, echo)
	if !f.Accepts(f.request(t.Context(), "x")) {
		t.Error("a plain request is not accepted")
	}
	for name, change := range map[string]func(*http.Request){
		"method":       func(r *http.Request) { r.Method = http.MethodPut },
		"large body":   func(r *http.Request) { r.ContentLength = maxBodyBytes + 1 },
		"no length":    func(r *http.Request) { r.ContentLength = -1 },
		"other server": func(r *http.Request) { r.URL.Host = "other.test" },
		"other host":   func(r *http.Request) { r.Host = "other.test" },
		"line break":   func(r *http.Request) { r.Header.Set("A", "b\r\nC: d") },
		"header name":  func(r *http.Request) { r.Header.Set("A b", "c") },
		"framing":      func(r *http.Request) { r.Header.Set("Content-Length", "0") },
		"trace": func(r *http.Request) {
			*r = *r.WithContext(httptrace.WithClientTrace(r.Context(), &httptrace.ClientTrace{}))
		},
	} {
		req := f.request(t.Context(), "x")
		change(req)
		if f.Accepts(req) {
			t.Errorf("%s: the request is accepted", name)
		}
	}
	if New(f.endpoint, &http.Transport{Proxy: http.ProxyURL(f.endpoint)}).Accepts(f.request(t.Context(), "x")) {
		t.Error("a request that needs a proxy is accepted")
	}
}
