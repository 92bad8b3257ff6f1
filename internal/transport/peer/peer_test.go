package peer

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/ownership"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/certs"
)

const secret = "the secret of the deployment"

type identity struct{ id, secret string }

func (i identity) ID() string     { return i.id }
func (i identity) Secret() []byte { return []byte(i.secret) }

func echo(_ context.Context, _ ownership.Method, request []byte) ([]byte, error) { return request, nil }

func owner(serve ownership.Handler) *Handler {
	return NewHandler(identity{"owner", secret}, serve, time.Now)
}

// fixture is a client, and whatever listens at the address of the server "owner".
type fixture struct {
	*Client
	to *record.Server

	mu      sync.Mutex // guards handler and methods
	handler http.Handler
	methods []string
}

func newFixture(t testing.TB, handler http.Handler, certificate *tls.Certificate) *fixture {
	f := &fixture{handler: handler}
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		f.mu.Lock()
		f.methods = append(f.methods, strings.TrimPrefix(r.URL.Path, Path))
		current := f.handler
		f.mu.Unlock()
		current.ServeHTTP(w, r)
	}))
	s.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelDebug)
	if certificate == nil {
		s.Start()
	} else {
		s.TLS = &tls.Config{Certificates: []tls.Certificate{*certificate}}
		s.StartTLS()
	}
	t.Cleanup(s.Close)
	f.to = &record.Server{ID: "owner", Address: s.URL}
	f.Client = NewClient(Deps{Identity: identity{"sender", secret}, Clock: time.Now})
	t.Cleanup(f.Close)
	return f
}

func (f *fixture) replace(handler http.HandlerFunc) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.handler = handler
}

func (f *fixture) send(ctx context.Context) error {
	_, err := f.Send(ctx, f.to, ownership.MethodAppend, []byte("body"))
	return err
}

func (f *fixture) expectMethods(t *testing.T, want ...string) {
	t.Helper()
	f.mu.Lock()
	defer f.mu.Unlock()
	if !slices.Equal(f.methods, want) {
		t.Errorf("the listener received %q, want %q", f.methods, want)
	}
}

func (f *fixture) expectFailure(t *testing.T, fix string) {
	t.Helper()
	if err := f.send(t.Context()); err == nil || !strings.Contains(err.Error(), fix) {
		t.Errorf("got %v, want an error that mentions %q", err, fix)
	}
}

func TestCallsAndErrorsShareOneConnection(t *testing.T) {
	f := newFixture(t, owner(func(_ context.Context, method ownership.Method, request []byte) ([]byte, error) {
		if method == ownership.MethodAppend {
			return nil, &queue.Error{Kind: queue.KindSealed}
		}
		return request, nil
	}), nil)
	if err := f.send(t.Context()); !queue.Is(err, queue.KindSealed) {
		t.Errorf("got %v, want the handler's error", err)
	}
	for _, size := range []int{0, 3 << 20, 1} {
		request := bytes.Repeat([]byte("x"), size)
		if response, err := f.Send(t.Context(), f.to, ownership.MethodClaim, request); err != nil || !bytes.Equal(response, request) {
			t.Errorf("sent %d bytes, got %d: %v", size, len(response), err)
		}
	}
	f.expectMethods(t, "ping", "append", "claim", "claim", "claim")
}

func TestOtherListenersReceiveOnlyPings(t *testing.T) {
	ahead := func() time.Time { return time.Now().Add(time.Hour) }
	for name, c := range map[string]struct {
		listener http.Handler
		fix      string
	}{
		"another server":     {NewHandler(identity{"other", secret}, echo, time.Now), "--advertise-url"},
		"another deployment": {NewHandler(identity{"owner", "other"}, echo, time.Now), "--advertise-url"},
		"another program":    {http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}), "--advertise-url"},
		"a redirect":         {http.RedirectHandler("/elsewhere", http.StatusTemporaryRedirect), "--advertise-url"},
		"a wrong clock":      {NewHandler(identity{"owner", secret}, echo, ahead), "clocks"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, c.listener, nil)
			f.expectFailure(t, c.fix)
			f.expectMethods(t, "ping")
		})
	}
}

func TestBadResponseFailsTheCallWithoutAResend(t *testing.T) {
	type response = httptest.ResponseRecorder
	for name, damage := range map[string]func(current, previous *response){
		"lost":            func(_, _ *response) { panic(http.ErrAbortHandler) },
		"of another call": func(current, previous *response) { *current = *previous },
		"changed body":    func(current, _ *response) { current.Body.Bytes()[0]++ },
		"changed status":  func(current, _ *response) { current.Code = statusFailed },
	} {
		t.Run(name, func(t *testing.T) {
			h := owner(echo)
			var responses []*response
			f := newFixture(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				current := httptest.NewRecorder()
				h.ServeHTTP(current, r)
				responses = append(responses, current)
				if len(responses) == 3 {
					damage(current, responses[1])
				}
				maps.Copy(w.Header(), current.Header())
				w.WriteHeader(current.Code)
				_, _ = w.Write(current.Body.Bytes())
			}), nil)
			if first, second := f.send(t.Context()), f.send(t.Context()); first != nil || second == nil {
				t.Errorf("got %v and %v, want only the second call to fail", first, second)
			}
			f.replace(http.NotFound) // another program has taken the port
			_ = f.send(t.Context())
			f.expectMethods(t, "ping", "append", "append", "ping")
		})
	}
}

func TestHandlerEndsWhenTheCallerGivesUp(t *testing.T) {
	ctx, giveUp := context.WithCancel(t.Context())
	defer giveUp()
	ended := make(chan struct{})
	f := newFixture(t, owner(func(ctx context.Context, method ownership.Method, _ []byte) ([]byte, error) {
		if method == ownership.MethodAppend {
			giveUp()
			<-ctx.Done()
			close(ended)
		}
		return nil, nil
	}), nil)
	if err := f.send(ctx); !errors.Is(err, context.Canceled) {
		t.Fatalf("got %v, want a cancellation", err)
	}
	<-ended
}

func signedRequest(key, call string) *http.Request {
	r := httptest.NewRequest(http.MethodPost, Path+"append", strings.NewReader("body"))
	r.Header.Set(headerCall, call)
	r.Header.Set(headerSignature, requestEnvelope(ownership.MethodAppend, call).sign([]byte(key), []byte("body")))
	return r
}

func statusOf(h *Handler, r *http.Request) int {
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	return w.Code
}

func fixedClock() time.Time { return time.UnixMilli(100_000) }

func TestHandlerRejectsCallsBeforeReadingTheirBodies(t *testing.T) {
	const served, fresh = "sender owner 100000 2", "sender owner 100000 1"
	changed := func(change func(*http.Request)) *http.Request {
		r := signedRequest(secret, fresh)
		change(r)
		return r
	}
	h := NewHandler(identity{"owner", secret}, echo, fixedClock)
	if got := statusOf(h, signedRequest(secret, served)); got != http.StatusOK {
		t.Fatalf("a valid call: status %d", got)
	}
	for name, c := range map[string]struct {
		request *http.Request
		want    int
	}{
		"replay":          {signedRequest(secret, served), 409},
		"wrong secret":    {signedRequest("other", fresh), 403},
		"wrong recipient": {signedRequest(secret, "sender other 100000 1"), 421},
		"too old":         {signedRequest(secret, "sender owner 39999 1"), 412},
		"too new":         {signedRequest(secret, "sender owner 160001 1"), 412},
		"unsigned":        {changed(func(r *http.Request) { clear(r.Header) }), 403},
		"changed method":  {changed(func(r *http.Request) { r.URL.Path = Path + "ack" }), 403},
		"changed nonce":   {changed(func(r *http.Request) { r.Header.Set(headerCall, fresh+"0") }), 403},
		"changed length":  {changed(func(r *http.Request) { r.ContentLength = maxBodyBytes }), 403},
		"changed hash": {changed(func(r *http.Request) {
			_, mac, _ := strings.Cut(r.Header.Get(headerSignature), " ")
			r.Header.Set(headerSignature, hashOf(nil)+" "+mac)
		}), 403},
	} {
		got := statusOf(h, c.request)
		if unread, _ := io.ReadAll(c.request.Body); got != c.want || string(unread) != "body" {
			t.Errorf("%s: status %d with %q unread, want %d", name, got, unread, c.want)
		}
	}
	if got := statusOf(h, changed(func(r *http.Request) { r.Body = io.NopCloser(strings.NewReader("BODY")) })); got != http.StatusBadRequest {
		t.Errorf("a changed body: status %d", got)
	}
	if got := statusOf(NewHandler(identity{id: "owner"}, echo, fixedClock), signedRequest("", fresh)); got != http.StatusServiceUnavailable {
		t.Errorf("a server without the secret: status %d", got)
	}
}

func FuzzCallIsServedAtMostOnce(f *testing.F) {
	for _, call := range []string{"sender owner 100000 1", "sender owner x -1", ""} {
		f.Add(call)
	}
	f.Fuzz(func(t *testing.T, call string) {
		h := NewHandler(identity{"owner", secret}, echo, fixedClock)
		statusOf(h, signedRequest(secret, call))
		if statusOf(h, signedRequest(secret, call)) == http.StatusOK {
			t.Error("the replay was served")
		}
	})
}

func TestNoncesRejectReplaysInBoundedMemory(t *testing.T) {
	n := &owner(echo).nonces
	const calls = 3 * windowSize
	for _, want := range []bool{true, false} {
		for i := range uint64(calls) {
			nonce := 1 + (i ^ (windowSize - 1)) // each window in reverse order
			if n.use("first", nonce, 1, 1) != want {
				t.Fatalf("nonce %d: want accepted = %t", nonce, want)
			}
		}
	}
	for i := range 10 {
		now := queue.Millis(int64(i+1) * queue.ClockSlack.Milliseconds())
		if !n.use(fmt.Sprint(i), 1, now, now) || len(n.windows) != 2 {
			t.Fatalf("sender %d was rejected, or there are not 2 windows but %d", i, len(n.windows))
		}
	}
	if n.use("first", 1, 1, 1) {
		t.Error("a replay was accepted after the clock was set back")
	}
}

func TestTLS(t *testing.T) {
	const service, unverified = "queue.test", "private CA"
	ca, selfSigned := certs.Issue(t, nil), certs.Issue(t, nil, "localhost")
	own, withoutChain := certs.Issue(t, ca, service, "localhost"), certs.Issue(t, ca, service)
	withoutChain.Certificate = withoutChain.Certificate[:1]
	for name, c := range map[string]struct {
		own, other *tls.Certificate
		age        time.Duration
		fix        string // empty if the call succeeds
	}{
		"shared and self-signed":   {own: selfSigned, other: selfSigned},
		"shared, without its CA":   {own: withoutChain, other: withoutChain},
		"renewed for the service":  {own: own, other: certs.Issue(t, certs.Issue(t, ca), service)},
		"issued for the address":   {own: own, other: certs.Issue(t, ca, "127.0.0.1")},
		"another service":          {own: own, other: certs.Issue(t, ca, "other.test", "localhost"), fix: unverified},
		"another authority":        {own: own, other: certs.Issue(t, certs.Issue(t, nil), service, "127.0.0.1"), fix: unverified},
		"expired":                  {own: own, other: own, age: 2 * time.Hour, fix: unverified},
		"only the other has TLS":   {other: certs.Issue(t, ca, "127.0.0.1"), fix: unverified},
		"only this server has TLS": {own: own, fix: "--tls-cert on all"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, owner(echo), c.other)
			f.Clock = func() time.Time { return time.Now().Add(c.age) }
			if c.own != nil {
				f.Certificate = func() *tls.Certificate { return c.own }
			}
			if c.fix != "" {
				f.expectFailure(t, c.fix)
				f.expectMethods(t)
			} else if err := f.send(t.Context()); err != nil {
				t.Error(err)
			}
		})
	}
}

// BenchmarkCall measures both sides of a call with 1 KiB in each direction.
func BenchmarkCall(b *testing.B) {
	f, request := newFixture(b, owner(echo), nil), make([]byte, 1<<10)
	b.ReportAllocs()
	for b.Loop() {
		if _, err := f.Send(b.Context(), f.to, ownership.MethodAppend, request); err != nil {
			b.Fatal(err)
		}
	}
}
