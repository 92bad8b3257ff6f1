package server_test

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/memnet"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

type presigner struct{}

func (presigner) PresignPut(context.Context, string, blob.Expected, time.Time) (blob.Request, error) {
	return blob.Request{}, nil
}

func (p presigner) PresignPart(ctx context.Context, up blob.Multipart, _ int, want blob.Expected, expires time.Time) (blob.Request, error) {
	return p.PresignPut(ctx, up.Key, want, expires)
}

func (presigner) RequiresMD5() bool { return false }

func (presigner) PresignGet(context.Context, string, string, time.Time) (blob.Request, error) {
	return blob.Request{}, nil
}

func start(t *testing.T, o server.Options) *server.Server {
	t.Helper()
	o.Listen = "127.0.0.1:0"
	if o.Meta == nil {
		o.Meta = memmeta.New(t)
	}
	if o.Blob == nil {
		o.Blob = memblob.New(t, time.Now, memblob.Options{IDs: seed.IDs(t)})
	}
	o.Presigner = presigner{}
	s, err := server.Start(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), wait.Limit)
		defer cancel()
		_ = s.Close(ctx)
	})
	return s
}

func startWith(t *testing.T, config server.Config) *server.Server {
	t.Helper()
	return start(t, server.Options{Config: config})
}

type response struct {
	status int
	closed bool // the server ends the connection
	body   string
	err    error
}

func call(c *http.Client, method, url string, body io.Reader) response {
	req, err := http.NewRequest(method, url, body)
	if err != nil {
		return response{err: err}
	}
	req.Header.Set("Content-Type", "application/json")
	resp, err := c.Do(req)
	if err != nil {
		return response{err: err}
	}
	defer func() { _ = resp.Body.Close() }()
	data, err := io.ReadAll(resp.Body)
	return response{resp.StatusCode, resp.Close, string(data), err}
}

// setUp creates the topic t and its subscription s.
func setUp(t *testing.T, s *server.Server) {
	t.Helper()
	setUpWith(t, http.DefaultClient, s)
}

func setUpWith(t *testing.T, c *http.Client, s *server.Server) {
	t.Helper()
	for _, path := range []string{"/v1/topics/t", "/v1/topics/t/subscriptions/s"} {
		if a := call(c, "PUT", s.URL()+path, strings.NewReader(`{}`)); a.status/100 != 2 {
			t.Fatalf("%s: got %+v, want success", path, a)
		}
	}
}

// First /readyz fails, while requests are still served and their connections closed. After the drain delay the listener
// closes, the long poll returns empty, and the request in progress finishes. The stores are closed last.
func TestCloseShutsDownInOrder(t *testing.T) {
	for _, fleet := range []bool{false, true} {
		t.Run(map[bool]string{false: "alone", true: "fleet"}[fleet], func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) { stopInOrder(t, fleet) })
		})
	}
}

func stopInOrder(t *testing.T, fleet bool) {
	const delay = 3 * time.Second
	var storesClosed atomic.Bool
	n := newNetwork(t)
	profile := system.Embedded()
	if fleet {
		profile = system.PostgreSQL()
	}
	s := start(t, server.Options{Config: server.Config{DrainDelay: delay}, Listener: n.listen(), Profile: profile, CloseStores: func(context.Context) error {
		storesClosed.Store(true)
		return errors.New("closing the stores failed")
	}})
	setUpWith(t, n.client, s)
	messages, claims := s.URL()+"/v1/topics/t/messages", s.URL()+"/v1/topics/t/subscriptions/s/claims"
	if a := call(n.client, "GET", s.URL()+"/readyz", nil); a.status != 200 || a.closed {
		t.Fatalf("/readyz before Close: got %+v, want 200", a)
	}
	polled, produced := make(chan response, 1), make(chan response, 1)
	go func() { polled <- call(n.client, "POST", claims, strings.NewReader(`{"wait":20}`)) }()
	rest, body := io.Pipe()
	go func() { produced <- call(n.client, "POST", messages, rest) }()
	if _, err := io.WriteString(body, `{"messages":[`); err != nil { // blocks until the request has started
		t.Fatal(err)
	}
	synctest.Wait()

	start, closed := time.Now(), make(chan error, 1)
	go func() { closed <- s.Close(context.Background()) }()
	synctest.Wait()
	if a := call(n.client, "GET", s.URL()+"/readyz", nil); a.status != 503 {
		t.Errorf("/readyz after Close: got %+v, want 503", a)
	}
	if a := call(n.client, "POST", claims, strings.NewReader(`{}`)); a.status != 200 || !a.closed {
		t.Errorf("a request while draining: got %+v, want 200 and a closed connection", a)
	}
	if a := <-polled; a.status != 200 || !strings.Contains(a.body, `"messages":[]`) || time.Since(start) != delay {
		t.Errorf("the long poll after %v: got %+v, want an empty list after the drain delay", time.Since(start), a)
	}
	synctest.Wait()
	if a := call(n.client, "GET", s.URL()+"/readyz", nil); a.err == nil {
		t.Errorf("a request after the drain delay: got %+v, want a closed listener", a)
	}
	if storesClosed.Load() {
		t.Error("the stores were closed before the last request finished")
	}
	if _, err := io.WriteString(body, `{"body":"x"}]}`); err != nil {
		t.Fatal(err)
	}
	_ = body.Close()
	if a := <-produced; a.status != 200 || !strings.Contains(a.body, `"id"`) {
		t.Errorf("the request in progress: got %+v, want success", a)
	}
	if err := <-closed; err == nil || err.Error() != "closing the stores failed" || !storesClosed.Load() {
		t.Errorf("Close: got %v, want the error of CloseStores", err)
	}
	if err := s.Err(); err != nil {
		t.Errorf("Err after Close: got %v, want nil", err)
	}
}

// When the context of Close ends, so do the drain delay and the remaining requests.
func TestCloseAbortsRequestsWhenItsContextEnds(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		s := start(t, server.Options{Config: server.Config{DrainDelay: server.MaxDrainDelay}, Listener: n.listen()})
		setUpWith(t, n.client, s)
		rest, body := io.Pipe()
		defer func() { _ = body.Close() }()
		produced := make(chan response, 1)
		go func() { produced <- call(n.client, "POST", s.URL()+"/v1/topics/t/messages", rest) }()
		if _, err := io.WriteString(body, `{"messages":[`); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		const timeout = 200 * time.Millisecond
		began := time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), timeout)
		defer cancel()
		if err := s.Close(ctx); !errors.Is(err, context.DeadlineExceeded) || time.Since(began) != timeout {
			t.Errorf("Close: got %v after %v, want DeadlineExceeded after %v", err, time.Since(began), timeout)
		}
		_ = body.CloseWithError(errors.New("aborted")) // the client would keep sending
		if a := <-produced; a.err == nil && a.status < 400 {
			t.Errorf("the aborted request: got %+v, want a failure", a)
		}
		time.Sleep(time.Second) // net/http lingers on a connection with an unread body, and the bubble must outlast that
	})
}

// Without a token, any page that a user visits could claim messages, because browsers send a POST without a body
// unasked.
func TestCrossOriginRequestsAreRejected(t *testing.T) {
	for name, c := range map[string]struct {
		access server.Access
		want   int
	}{
		"by default": {server.Access{}, 403}, "another origin allowed": {server.Access{Origins: []string{"https://example.com"}}, 403},
		"this origin allowed": {server.Access{Origins: []string{"https://Shop.example"}}, 200}, "all origins allowed": {server.Access{Origins: []string{"*"}}, 200},
		"the token protects": {server.Access{Token: "x"}, 401},
	} {
		s := startWith(t, server.Config{Access: c.access})
		if c.access.Token == "" {
			setUp(t, s) // as a client that is not a browser
		}
		for _, site := range []string{"cross-site", ""} { // older browsers do not send the header
			req, err := http.NewRequest("POST", s.URL()+"/v1/topics/t/subscriptions/s/claims", nil)
			if err != nil {
				t.Fatal(err)
			}
			req.Header.Set("Origin", "https://shop.example")
			req.Header.Set("Sec-Fetch-Site", site)
			resp, err := http.DefaultClient.Do(req)
			if err != nil {
				t.Fatal(err)
			}
			_ = resp.Body.Close()
			if resp.StatusCode != c.want {
				t.Errorf("%s, %q: %d, want %d", name, site, resp.StatusCode, c.want)
			}
		}
	}
}

func TestInvalidOptionsAreRejected(t *testing.T) {
	loopback := server.Access{Listen: "127.0.0.1:0"}
	for name, config := range map[string]server.Config{
		"a public address":           {Access: server.Access{Listen: "0.0.0.0:0"}},
		"no address":                 {},
		"an origin with a path":      {Access: server.Access{Listen: "127.0.0.1:0", Origins: []string{"https://example.com/shop"}}},
		"an origin without a scheme": {Access: server.Access{Listen: "127.0.0.1:0", Origins: []string{"example.com"}}},
		"a long linger":              {Access: loopback, ProducerLinger: 2 * time.Second},
		"a negative delay":           {Access: loopback, DrainDelay: -1},
		"a long delay":               {Access: loopback, DrainDelay: server.MaxDrainDelay + 1},
	} {
		o := server.Options{Config: config, Listener: memnet.Listen()}
		o.Meta, o.Blob, o.Presigner = memmeta.New(t), memblob.New(t, time.Now, memblob.Options{}), presigner{}
		s, err := server.Start(t.Context(), o)
		if err == nil {
			_ = s.Close(t.Context())
		}
		if queue.CodeOf(err) != queue.CodeInvalidArgument {
			t.Errorf("%s: got %v, want invalid_argument", name, err)
		}
	}
}

func TestProducerLingerIsAnnounced(t *testing.T) {
	for linger, want := range map[time.Duration]string{0: "", 20 * time.Millisecond: "0.02"} {
		s := startWith(t, server.Config{ProducerLinger: linger})
		setUp(t, s)
		resp, err := http.Post(s.URL()+"/v1/topics/t/messages", "application/json", strings.NewReader(`{"messages":[{"body":"x"}]}`))
		if err != nil {
			t.Fatal(err)
		}
		_ = resp.Body.Close()
		if got := resp.Header.Get("Spillway-Linger"); resp.StatusCode != http.StatusOK || got != want {
			t.Errorf("linger %v: status %d with header %q, want %q", linger, resp.StatusCode, got, want)
		}
	}
}
