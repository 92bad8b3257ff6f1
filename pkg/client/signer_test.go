package client

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// fakeSigner signs with a running number. It asks to sign again for rejected signatures up to a given number.
type fakeSigner struct {
	mu       sync.Mutex // guards the fields below
	signed   int
	bodies   []string
	refusals []Refusal
	again    bool
	err      error
}

func (n *fakeSigner) Sign(req *http.Request, body []byte) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.err != nil {
		return n.err
	}
	n.signed++
	n.bodies = append(n.bodies, string(body))
	req.Header.Set("Authorization", "Signature "+strings.Repeat("x", n.signed))
	return nil
}

func (n *fakeSigner) Refused(r Refusal) (again bool, advice string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.refusals = append(n.refusals, r)
	return n.again, "set the clock"
}

// Each attempt is signed separately. A request that the gateway rejects is sent once more if the signer asks for it,
// even without a guard, because it changed nothing.
func TestEachAttemptIsSigned(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		// statuses are the gateway's successive responses. 200 passes the request to the server.
		statuses []int
		again    bool
		signed   int
		code     queue.Code // of the error; empty for none
	}{
		"taken":                           {[]int{200}, true, 1, ""},
		"a retry":                         {[]int{429, 200}, false, 2, ""},
		"rejected, then accepted":         {[]int{403, 200}, true, 2, ""},
		"unauthorized, then taken":        {[]int{401, 200}, true, 2, ""},
		"rejected twice":                  {[]int{403, 403, 200}, true, 2, queue.CodeForbidden},
		"rejected, and the signer agrees": {[]int{403, 200}, false, 1, queue.CodeForbidden},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := &fakeSigner{again: c.again}
			s := newFake(t)
			s.faults = func(_ string, n int) fault {
				if n < len(c.statuses) && c.statuses[n] != 200 {
					return fault{status: c.statuses[n], noBody: true}
				}
				return fault{}
			}
			client := s.client(Options{Signer: n})
			_, err := client.Produce(t.Context(), "orders", []Message{{Body: []byte("x")}}, Guard{})
			if (err == nil) != (c.code == "") || err != nil && queue.CodeOf(err) != c.code {
				t.Fatalf("error %v, want %q", err, c.code)
			}
			if c.code != "" && !strings.Contains(err.Error(), "set the clock") {
				t.Errorf("error %v lacks the signer's advice", err)
			}
			if n.signed != c.signed {
				t.Errorf("signed %d times, want %d", n.signed, c.signed)
			}
			for _, body := range n.bodies {
				if body == "" || body != n.bodies[0] {
					t.Errorf("bodies %q", n.bodies)
				}
			}
		})
	}
}

// The signer is consulted only about rejections by a gateway.
func TestServerRejectionBypassesSigner(t *testing.T) {
	t.Parallel()
	n := &fakeSigner{again: true}
	s := newFake(t)
	s.faults = func(string, int) fault { return fault{status: 401, code: queue.CodeUnauthorized} }
	_, err := s.client(Options{Signer: n}).Produce(t.Context(), "orders", []Message{{Body: []byte("x")}}, Guard{})
	if !errors.Is(err, ErrUnauthorized) || n.signed != 1 || len(n.refusals) != 0 {
		t.Errorf("got %v, signed %d times, Refused called with %v", err, n.signed, n.refusals)
	}
}

func TestSigningErrorFailsRequest(t *testing.T) {
	t.Parallel()
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	for name, c := range map[string]struct {
		ctx  context.Context
		err  error
		kind queue.Kind
	}{
		"no credentials":      {t.Context(), errors.New("none"), queue.KindDenied},
		"a kind of its own":   {t.Context(), queue.Invalid("region", nil, "is empty"), queue.KindInvalid},
		"the caller has left": {ended, errors.New("none"), queue.KindCanceled},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newFake(t)
			_, err := s.client(Options{Signer: &fakeSigner{err: c.err}}).Produce(c.ctx, "orders", []Message{{Body: []byte("x")}}, Guard{})
			if !queue.Is(err, c.kind) || c.kind == queue.KindDenied && !errors.Is(err, c.err) {
				t.Errorf("%v, want kind %v", err, c.kind)
			}
			if s.count("messages") != 0 {
				t.Error("the unsigned request was sent")
			}
		})
	}
}

// Uploads and downloads are not signed and do not carry the token.
func TestPresignedRequestsCarryNoCredentials(t *testing.T) {
	t.Parallel()
	for name, o := range map[string]Options{"signer": {Signer: &fakeSigner{}}, "token": {Token: "secret"}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newFake(t)
			s.byRef = true
			var mu sync.Mutex // guards seen
			seen := map[string][]string{}
			c := s.client(o)
			c.http.Transport = roundTrip(func(req *http.Request) (*http.Response, error) {
				kind := "api"
				if strings.Contains(req.URL.Path, "objects/") {
					kind = "presigned"
				}
				mu.Lock()
				seen[kind] = append(seen[kind], req.Header.Get("Authorization")+req.Header.Get("X-Amz-Security-Token"))
				mu.Unlock()
				return s.RoundTrip(req)
			})
			object, err := c.UploadBytes(t.Context(), "orders", []byte("body"))
			if err != nil {
				t.Fatal(err)
			}
			if _, err := c.Reference(t.Context(), "orders", []Reference{{Object: object}}, Guard{}); err != nil {
				t.Fatal(err)
			}
			got, err := c.Claim(t.Context(), "orders", "s", ClaimOptions{MaxMessages: 1, VisibilityTimeout: 30 * time.Second})
			if err != nil || len(got) != 1 {
				t.Fatalf("Claim returned %+v, %v; want 1 message", got, err)
			}
			if body, err := got[0].Bytes(t.Context()); err != nil || string(body) != "body" {
				t.Fatalf("Bytes returned %q, %v; want the uploaded body", body, err)
			}
			if len(seen["presigned"]) != 2 || strings.Join(seen["presigned"], "") != "" {
				t.Errorf("presigned requests carry credentials: %q", seen["presigned"])
			}
			for _, a := range seen["api"] {
				if a == "" {
					t.Error("an API request has no credentials")
				}
			}
		})
	}
}

type roundTrip func(*http.Request) (*http.Response, error)

func (f roundTrip) RoundTrip(req *http.Request) (*http.Response, error) { return f(req) }

// Redirects are not followed, even with a caller's HTTPClient.
func TestNoRedirectIsFollowed(t *testing.T) {
	t.Parallel()
	elsewhere := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		t.Errorf("the redirect was followed: %s %s with %v", r.Method, r.URL, r.Header)
	}))
	defer elsewhere.Close()
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		http.Redirect(w, r, elsewhere.URL, http.StatusTemporaryRedirect)
	}))
	defer s.Close()
	for name, own := range map[string]*http.Client{"made": nil, "brought along": {}} {
		n := &fakeSigner{}
		c, err := New(s.URL, Options{HTTPClient: own, Signer: n, Retry: RetryPolicy{Attempts: 1}})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := c.Produce(t.Context(), "orders", []Message{{Body: []byte("x")}}, Guard{}); err == nil {
			t.Errorf("%s: no error", name)
		}
		c.Close()
	}
}

func TestSignerOptions(t *testing.T) {
	t.Parallel()
	for field, o := range map[string]Options{
		"signer": {Signer: &fakeSigner{}, Token: "t"}, "max_request_bytes": {MaxRequestBytes: queue.MaxRequestBytes + 1},
	} {
		_, err := New("http://x", o)
		e, ok := errors.AsType[*queue.Error](err)
		if !ok || e.Field != field {
			t.Errorf("%s: %v", field, err)
		}
	}
}

// A body over MaxRequestBytes is rejected or sent by reference.
func TestMaxRequestBytes(t *testing.T) {
	t.Parallel()
	s := newFake(t)
	c := s.client(Options{MaxRequestBytes: 10_000})
	small, large := bytes.Repeat([]byte("s"), 9_000), bytes.Repeat([]byte("l"), 11_000)
	for body, ok := range map[*[]byte]bool{&small: true, &large: false} {
		_, err := c.Produce(t.Context(), "orders", []Message{{Body: *body}}, Guard{})
		if ok != (err == nil) || !ok && !errors.Is(err, ErrTooLarge) && !queue.Is(err, queue.KindTooLarge) {
			t.Errorf("%d bytes: %v", len(*body), err)
		}
	}
	p, err := NewProducer(c, "orders", ProducerOptions{})
	if err != nil {
		t.Fatal(err)
	}
	for range 3 {
		if _, err := p.Send(t.Context(), Message{Body: large}); err != nil {
			t.Fatal(err)
		}
	}
	if err := p.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	if s.count("messages") != 1 || s.count("put") == 0 || len(s.bodies()) != 4 {
		t.Errorf("%d requests with bodies, %d uploads, %d messages", s.count("messages"), s.count("put"), len(s.bodies()))
	}
}

// A gateway's message appears in the error, on one line and with a bounded length.
func TestGatewayMessages(t *testing.T) {
	t.Parallel()
	for body, want := range map[string]string{
		`{"message":"Forbidden"}`:             "Forbidden",
		`{"Message":" two\nlines\u001b[1m "}`: "two lines [1m",
		`{"message":"No match.\n\nThe Canonical String for this request should have been\n'x-amz-security-token:secret'"}`: "No match.",

		`{"message":7}`:   "",
		`<html>no</html>`: "",
		``:                "",
		`{"message":"` + strings.Repeat("é", 400) + `"}`: strings.Repeat("é", 300),
	} {
		if got := gatewayMessage([]byte(body)); got != want {
			t.Errorf("%.60s: %q, want %q", body, got, want)
		}
	}
}

func TestNewRejectsATokenThatCannotBeSent(t *testing.T) {
	t.Parallel()
	for _, token := range []string{"se\ncret", "se\rcret", "secret\x00", "secret\x7f"} {
		_, err := New("http://127.0.0.1:1", Options{Token: token})
		if e, ok := errors.AsType[*queue.Error](err); !ok || e.Kind != queue.KindInvalid || e.Field != "token" || strings.Contains(err.Error(), "cret") {
			t.Errorf("token %q: got %v, want an Invalid error for the field token that does not show it", token, err)
		}
	}
}
