package sigv4_test

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/client/sigv4"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/memnet"
)

const region = "eu-west-1"

var start = time.Date(2026, 11, 30, 12, 0, 0, 0, time.UTC)

// clock is a fake clock.
type clock struct {
	mu sync.Mutex // guards at
	at time.Time
}

func (c *clock) now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.at
}

func (c *clock) move(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.at = c.at.Add(d)
}

// gateway emulates API Gateway with IAM authorization, and records the requests that it accepts.
type gateway struct {
	clock *clock
	// service is the service that requests must be signed for. Default: API Gateway's.
	service string
	// known are the accepted credentials, by access key.
	known map[string]aws.Credentials
	// rejectWith, if set, is the message with which correctly signed requests are rejected.
	rejectWith string
	// fail is the number of requests that get a 503 response.
	fail int
	// after runs after each request.
	after func()

	mu     sync.Mutex // guards the fields below
	times  []string   // X-Amz-Date of each request
	bodies []string   // bodies of the accepted requests
}

func (g *gateway) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.after != nil {
		defer g.after()
	}
	w.Header().Set("Date", g.clock.now().UTC().Format(http.TimeFormat))
	w.Header().Set("Content-Type", "application/json")
	body, _ := io.ReadAll(r.Body)
	g.times = append(g.times, r.Header.Get("X-Amz-Date"))
	if why := g.check(r, body); why != "" {
		w.WriteHeader(http.StatusForbidden)
		_, _ = fmt.Fprintf(w, `{"message":%q}`, why)
		return
	}
	if g.fail > 0 {
		g.fail--
		w.WriteHeader(http.StatusServiceUnavailable)
		return
	}
	g.bodies = append(g.bodies, string(body))
	_, _ = io.WriteString(w, `{"name":"t","config":{},"state":"open"}`)
}

// check recomputes the signature over the request's signed headers, and compares the two.
func (g *gateway) check(r *http.Request, body []byte) string {
	auth := r.Header.Get("Authorization")
	_, rest, ok := strings.Cut(auth, "AWS4-HMAC-SHA256 Credential=")
	if !ok {
		return "Missing Authentication Token"
	}
	key, _, _ := strings.Cut(rest, "/")
	credentials, ok := g.known[key]
	if !ok {
		return "The security token included in the request is expired"
	}
	at, err := time.Parse("20060102T150405Z", r.Header.Get("X-Amz-Date"))
	if err != nil {
		return "no date"
	}
	if g.clock.now().Sub(at).Abs() > 5*time.Minute {
		return "Forbidden"
	}
	_, list, _ := strings.Cut(auth, "SignedHeaders=")
	list, _, _ = strings.Cut(list, ",")
	again, err := http.NewRequest(r.Method, "http://"+r.Host+r.URL.RequestURI(), bytes.NewReader(body))
	if err != nil {
		return err.Error()
	}
	for name := range strings.SplitSeq(list, ";") {
		if v := r.Header.Values(name); len(v) > 0 && name != "host" && name != "content-length" {
			again.Header[http.CanonicalHeaderKey(name)] = v
		}
	}
	sum := sha256.Sum256(body)
	service := cmp.Or(g.service, "execute-api")
	if err := v4.NewSigner().SignHTTP(r.Context(), credentials, again, hex.EncodeToString(sum[:]), service, region, at); err != nil {
		return err.Error()
	}
	if again.Header.Get("Authorization") != auth {
		return "The request signature we calculated does not match the signature you provided."
	}
	return g.rejectWith
}

// provider returns its credentials in sequence, and then repeats the last.
type provider struct {
	mu    sync.Mutex // guards the fields below
	list  []aws.Credentials
	err   error
	asked int
}

func (p *provider) Retrieve(context.Context) (aws.Credentials, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.asked++
	if p.err != nil {
		return aws.Credentials{}, p.err
	}
	return p.list[min(p.asked, len(p.list))-1], nil
}

func keys(name string) aws.Credentials {
	return aws.Credentials{AccessKeyID: name, SecretAccessKey: "secret of " + name, SessionToken: "token of " + name, Source: "Test"}
}

// setup returns a client of a gateway whose clock is ahead of the client's by skew.
func setup(t *testing.T, skew time.Duration, p *provider) (*client.Client, *gateway, *sigv4.Signer, *clock) {
	t.Helper()
	return setupWith(t, skew, p, func(h http.Handler) (string, *http.Client) {
		server := httptest.NewServer(h)
		t.Cleanup(server.Close)
		return server.URL, nil
	})
}

// setupWith is setup with a function that serves the gateway. Its HTTP client may be nil for the default one.
func setupWith(
	t *testing.T, skew time.Duration, p *provider, serve func(http.Handler) (url string, c *http.Client),
) (*client.Client, *gateway, *sigv4.Signer, *clock) {
	t.Helper()
	ours := &clock{at: start}
	g := &gateway{clock: &clock{at: start.Add(skew)}, known: map[string]aws.Credentials{"A": keys("A"), "B": keys("B")}}
	url, httpClient := serve(g)
	s, err := sigv4.New(p, sigv4.Options{Region: region, Clock: ours.now})
	if err != nil {
		t.Fatal(err)
	}
	c, err := client.New(url+"/stage", client.Options{HTTPClient: httpClient, Signer: s, Retry: client.RetryPolicy{MinDelay: time.Millisecond}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c, g, s, ours
}

func create(t *testing.T, c *client.Client) error {
	t.Helper()
	_, err := c.CreateTopic(t.Context(), "a.topic", client.TopicConfig{Attributes: map[string]string{"k": "v é"}})
	return err
}

func TestSignaturesAreValid(t *testing.T) {
	t.Parallel()
	c, g, _, _ := setup(t, 0, &provider{list: []aws.Credentials{keys("A")}})
	if err := create(t, c); err != nil {
		t.Fatal(err)
	}
	if _, err := c.GetTopic(t.Context(), "a.topic"); err != nil {
		t.Fatal(err)
	}
	// Queries are signed, too.
	for _, err := range c.ListTopics(t.Context(), "a.b+c d") {
		if err != nil {
			t.Fatal(err)
		}
	}
	if len(g.bodies) != 3 {
		t.Errorf("%d requests were accepted: %q", len(g.bodies), g.bodies)
	}
}

// handlerTransport passes every request to a handler, whatever its host.
type handlerTransport struct{ http.Handler }

func (h handlerTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	h.ServeHTTP(w, req)
	return w.Result(), nil
}

// The address decides the service and the region, and the options apply only where it does not show them.
func TestScopeFollowsAddress(t *testing.T) {
	t.Parallel()
	const urlRights, gatewayRights = "lambda:InvokeFunctionUrl or lambda:InvokeFunction", "execute-api:Invoke"
	for endpoint, c := range map[string]struct {
		options         sigv4.Options
		service, advice string
	}{
		"https://a.lambda-url.eu-west-1.on.aws/":        {sigv4.Options{}, "lambda", urlRights},
		"https://b.lambda-url.eu-west-1.on.aws":         {sigv4.Options{Region: "us-east-1"}, "lambda", urlRights},
		"https://c.execute-api.eu-west-1.amazonaws.com": {sigv4.Options{Service: sigv4.Lambda}, "execute-api", gatewayRights},
		"http://127.0.0.1:1/_aws/lambda-url/d":          {sigv4.Options{Region: region}, "lambda", urlRights},
		"https://queue.example":                         {sigv4.Options{Region: region, Service: sigv4.Lambda}, "lambda", urlRights},
	} {
		g := &gateway{clock: &clock{at: start}, service: c.service, known: map[string]aws.Credentials{"A": keys("A")}}
		c.options.Clock = g.clock.now
		s, err := sigv4.New(&provider{list: []aws.Credentials{keys("A")}}, c.options)
		if err != nil {
			t.Fatal(err)
		}
		cl, err := client.New(endpoint, client.Options{Signer: s, HTTPClient: &http.Client{Transport: handlerTransport{g}}})
		if err != nil {
			t.Fatal(err)
		}
		if err := create(t, cl); err != nil {
			t.Errorf("%s: %v", endpoint, err)
		}
		g.rejectWith = "Forbidden"
		if err := create(t, cl); !errors.Is(err, client.ErrForbidden) || !strings.Contains(err.Error(), c.advice) {
			t.Errorf("%s: error %v does not contain %q", endpoint, err, c.advice)
		}
	}
}

// A retry is signed with the time and the credentials of that moment.
func TestRetryIsSignedAgain(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		first := keys("A")
		first.CanExpire, first.Expires = true, time.Now().Add(50*time.Millisecond)
		p := &provider{list: []aws.Credentials{first, keys("B")}}
		c, g, _, ours := setupWith(t, 0, p, func(h http.Handler) (string, *http.Client) {
			server := memnet.Serve(t, h)
			return server.URL, server.Client()
		})
		g.fail = 2
		g.after = func() {
			ours.move(time.Minute)
			g.clock.move(time.Minute)
			time.Sleep(60 * time.Millisecond) // until the first credentials have expired
		}
		if err := create(t, c); err != nil {
			t.Fatal(err)
		}
		want := []string{"20261130T120000Z", "20261130T120100Z", "20261130T120200Z"}
		if !slices.Equal(g.times, want) || p.asked != 2 {
			t.Errorf("signed at %v, want %v; credentials were fetched %d times", g.times, want, p.asked)
		}
	})
}

// Clock skew is detected once, by any kind of request, and then remembered.
func TestClockSkewIsCorrected(t *testing.T) {
	t.Parallel()
	for name, skew := range map[string]time.Duration{"behind": 7 * time.Minute, "ahead": -7 * time.Hour} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c, g, s, _ := setup(t, skew, &provider{list: []aws.Credentials{keys("A")}})
			for range 2 {
				if err := create(t, c); err != nil {
					t.Fatal(err)
				}
			}
			if len(g.times) != 3 || len(g.bodies) != 2 || s.Offset() != skew {
				t.Errorf("%d requests, %d accepted, offset %v, want %v", len(g.times), len(g.bodies), s.Offset(), skew)
			}
			g.rejectWith = "Forbidden"
			if err := create(t, c); !errors.Is(err, client.ErrForbidden) || !strings.Contains(err.Error(), "clock is "+sigv4.Behind(skew)) {
				t.Errorf("error %v does not mention the clock", err)
			}
		})
	}
}

func TestRejectionsIncludeAdvice(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ words, want string }{
		"no right":      {"Forbidden", "execute-api:Invoke"},
		"VPC endpoint":  {"Forbidden", "execute-api endpoint with private DNS"},
		"other region":  {"Credential should be scoped to a valid region.", "AWS_REGION"},
		"other service": {"Credential should be scoped to correct service: 'lambda'.", "--auth iam-lambda"},
		"unknown key":   {"The security token included in the request is invalid", "get-caller-identity"},
		"signature":     {"Signature expired: 20261130 is now earlier than", "clocks"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cl, g, _, _ := setup(t, time.Minute, &provider{list: []aws.Credentials{keys("A")}})
			g.rejectWith = c.words
			err := create(t, cl)
			if !errors.Is(err, client.ErrForbidden) || !strings.Contains(err.Error(), c.want) || !strings.Contains(err.Error(), c.words) {
				t.Errorf("error %v does not contain %q", err, c.want)
			}
			if strings.Contains(err.Error(), "secret") || strings.Contains(err.Error(), "token of") {
				t.Errorf("error %v leaks a secret", err)
			}
			if len(g.times) != 1 {
				t.Errorf("got %d requests", len(g.times))
			}
		})
	}
}

// Expired credentials are fetched again, once.
func TestExpiredCredentials(t *testing.T) {
	t.Parallel()
	p := &provider{list: []aws.Credentials{keys("old"), keys("B")}}
	c, _, _, _ := setup(t, 0, p)
	if err := create(t, c); err != nil || p.asked != 2 {
		t.Errorf("%v, fetched %d times", err, p.asked)
	}
	p = &provider{list: []aws.Credentials{keys("old")}}
	c, g, _, _ := setup(t, 0, p)
	if err := create(t, c); !errors.Is(err, client.ErrForbidden) || !strings.Contains(err.Error(), "have expired") || len(g.times) != 2 {
		t.Errorf("got %v after %d requests, want expired credentials after 2", err, len(g.times))
	}
}

func TestNoCredentials(t *testing.T) {
	t.Parallel()
	for name, p := range map[string]*provider{"an error": {err: errors.New("no IMDS role")}, "empty": {list: []aws.Credentials{{}}}} {
		c, g, _, _ := setup(t, 0, p)
		err := create(t, c)
		var missing *sigv4.CredentialsError
		if !errors.As(err, &missing) || !queue.Is(err, queue.KindDenied) || !errors.Is(err, client.ErrUnauthorized) {
			t.Errorf("%s: %v", name, err)
		}
		if len(g.times) != 0 {
			t.Errorf("%s: the request was sent without credentials", name)
		}
	}
}

func TestInvalidArguments(t *testing.T) {
	t.Parallel()
	for field, make := range map[string]func() error{
		"credentials": func() error { _, err := sigv4.New(nil, sigv4.Options{Region: region}); return err },
		"service":     func() error { _, err := sigv4.New(&provider{}, sigv4.Options{Service: "s3"}); return err },
		"region": func() error {
			s, err := sigv4.New(&provider{}, sigv4.Options{})
			if err != nil {
				t.Fatal(err)
			}
			return s.Sign(httptest.NewRequestWithContext(t.Context(), http.MethodGet, "https://queue.example", http.NoBody), nil)
		},
	} {
		var e *queue.Error
		if err := make(); !errors.As(err, &e) || e.Kind != queue.KindInvalid || e.Field != field {
			t.Errorf("%s: %v", field, err)
		}
	}
}

func TestRegion(t *testing.T) {
	t.Parallel()
	for endpoint, want := range map[string]string{
		"https://abc123.execute-api.eu-west-1.amazonaws.com/":              "eu-west-1",
		"https://abc123.execute-api.eu-west-1.amazonaws.com:443/x":         "eu-west-1",
		"https://abc123.execute-api.cn-north-1.amazonaws.com.cn":           "cn-north-1",
		"https://abc123.execute-api.eusc-de-east-1.amazonaws.eu":           "eusc-de-east-1",
		"https://abc123.execute-api.us-iso-east-1.c2s.ic.gov":              "us-iso-east-1",
		"https://abc123-vpce-0ab.execute-api.us-gov-west-1.amazonaws.com/": "us-gov-west-1",
		"https://abc123.execute-api.us-east-2.api.aws":                     "us-east-2",
		"http://abc123.execute-api.eu-west-1.amazonaws.com/":               "", // signing over plain HTTP must be requested explicitly
		"https://abc123.execute-api.eu-west-1.amazonaws.com.evil.example":  "",
		"https://execute-api.eu-west-1.amazonaws.com":                      "",
		"https://abc123.lambda-url.eu-north-1.on.aws/":                     "eu-north-1",
		"https://abc123.lambda-url.eu-north-1.on.aws.evil.example":         "",
		"http://abc123.lambda-url.eu-north-1.on.aws/":                      "",
		"http://127.0.0.1:4566/_aws/lambda-url/abc123":                     "",
		"https://queue.example":                                            "",
		"http://127.0.0.1:8080":                                            "",
		"https://%":                                                        "",
	} {
		if got, ok := sigv4.Region(endpoint); got != want || ok != (want != "") {
			t.Errorf("%s: %q, %v", endpoint, got, ok)
		}
	}
}

// After base64 encoding, MaxRequestBytes must leave space for headers in a 6 MiB event.
func TestMaxRequestBytes(t *testing.T) {
	t.Parallel()
	if spare := 6<<20 - (sigv4.MaxRequestBytes+2)/3*4; spare < 32<<10 || spare > 128<<10 {
		t.Errorf("%d bytes are left for headers and context", spare)
	}
}

func TestClockSkewWithConcurrentRequests(t *testing.T) {
	t.Parallel()
	const requests = 3
	var arrived atomic.Int32
	allSigned := make(chan struct{})
	c, _, _, _ := setupWith(t, time.Hour, &provider{list: []aws.Credentials{keys("A")}}, func(h http.Handler) (string, *http.Client) {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if arrived.Add(1) == requests {
				close(allSigned)
			}
			<-allSigned
			h.ServeHTTP(w, r)
		}))
		t.Cleanup(server.Close)
		return server.URL, nil
	})
	var calls sync.WaitGroup
	for range requests {
		calls.Go(func() {
			if err := create(t, c); err != nil {
				t.Error(err)
			}
		})
	}
	calls.Wait()
}

func TestExpiredCredentialsAreRenewedDespiteClockSkew(t *testing.T) {
	t.Parallel()
	c, g, _, _ := setup(t, time.Hour, &provider{list: []aws.Credentials{keys("A"), keys("A"), keys("B")}})
	for range 2 {
		if err := create(t, c); err != nil {
			t.Fatal(err)
		}
		g.mu.Lock()
		delete(g.known, "A")
		g.mu.Unlock()
	}
}
