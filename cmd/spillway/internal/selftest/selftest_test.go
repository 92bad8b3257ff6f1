package selftest

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"

	"github.com/spillway-mq/spillway/internal/aws/invoke"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/local"
)

// fault handles a request in place of the server.
type fault func(w http.ResponseWriter, r *http.Request, server http.Handler)

// faults is keyed by a regular expression for "METHOD PATH BODY X-AMZ-TARGET".
type faults map[string]fault

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// start returns an embedded server behind a proxy that injects faults. Presigned URLs point to the proxy too.
func start(t *testing.T, all faults) Endpoint {
	t.Helper()
	proxy := httptest.NewUnstartedServer(nil)
	lambda := httptest.NewServer(http.HandlerFunc(serveLambda))
	t.Cleanup(lambda.Close)
	functions := invoke.New(aws.Config{
		Region: "us-east-1", HTTPClient: lambda.Client(), Credentials: credentials.NewStaticCredentialsProvider("test", "test", ""),
	}, lambda.URL)
	server := must(local.Start(context.Background(), local.Options{
		Triggers: local.TriggerOptions{Lambda: func() (*invoke.Client, error) { return functions, nil }},
		Dir:      t.TempDir(), Listen: "127.0.0.1:0", BaseURL: "http://" + proxy.Listener.Addr().String(), Logger: slog.New(slog.DiscardHandler),
	}))
	t.Cleanup(func() { _ = server.Close(context.Background()) })
	next := httputil.NewSingleHostReverseProxy(must(url.Parse(server.URL())))
	next.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError)
	proxy.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		r.Body = io.NopCloser(bytes.NewReader(body))
		for pattern, f := range all {
			if regexp.MustCompile(pattern).MatchString(r.Method + " " + r.URL.Path + " " + string(body) + " " + r.Header.Get("X-Amz-Target")) {
				f(w, r, next)
				return
			}
		}
		next.ServeHTTP(w, r)
	})
	proxy.Start()
	t.Cleanup(proxy.Close)
	c := must(client.New(proxy.URL, client.Options{Retry: client.RetryPolicy{Attempts: 1}, Logger: slog.New(slog.DiscardHandler)}))
	t.Cleanup(c.Close)
	return Endpoint{Name: "server", Client: c, AWS: &AWSClient{URL: proxy.URL, HTTP: proxy.Client()}}
}

// serveLambda has the function "works", which accepts the test message, and the function "crashes".
func serveLambda(w http.ResponseWriter, r *http.Request) {
	switch name := strings.Split(r.URL.Path, "/")[3]; {
	case name != "works" && name != "crashes":
		w.WriteHeader(http.StatusNotFound)
	case r.Header.Get("X-Amz-Invocation-Type") == "DryRun":
	case name == "crashes" || !bytes.Contains(must(io.ReadAll(r.Body)), []byte(`\"spillway\"`)):
		w.Header().Set("X-Amz-Function-Error", "Unhandled")
	}
}

func dropRequestHeader(w http.ResponseWriter, r *http.Request, server http.Handler) {
	r.Header.Del("X-Amz-Target")
	server.ServeHTTP(w, r)
}

func dropResponseHeader(w http.ResponseWriter, r *http.Request, server http.Handler) {
	response := httptest.NewRecorder()
	server.ServeHTTP(response, r)
	respond(response.Code, response.Body.String())(w, r, server)
}

func respond(status int, body string) fault {
	return func(w http.ResponseWriter, _ *http.Request, _ http.Handler) {
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(status)
		_, _ = io.WriteString(w, body)
	}
}

// rewrite changes the body of a request.
func rewrite(old, replacement string) fault {
	return func(w http.ResponseWriter, r *http.Request, server http.Handler) {
		body := strings.ReplaceAll(string(must(io.ReadAll(r.Body))), old, replacement)
		r.Body, r.ContentLength = io.NopCloser(strings.NewReader(body)), int64(len(body))
		server.ServeHTTP(w, r)
	}
}

// failAfter passes n requests. It ends the polling for a message that will never arrive.
func failAfter(n int32) fault {
	var seen atomic.Int32
	return func(w http.ResponseWriter, r *http.Request, server http.Handler) {
		if seen.Add(1) > n {
			w.WriteHeader(http.StatusBadGateway)
			return
		}
		server.ServeHTTP(w, r)
	}
}

func topicsOf(t *testing.T, e Endpoint) (names []string) {
	t.Helper()
	for entry, err := range e.Client.ListTopics(t.Context(), "") {
		names = append(names, must(entry, err).Name)
	}
	return names
}

func newProbe(e Endpoint, timeout time.Duration) *probe {
	return &probe{endpointRun: &endpointRun{Endpoint: e, options: Options{Timeout: timeout, Function: "works"}}, topic: "t"}
}

func runAll(ctx context.Context, e Endpoint) *Report {
	r := new(Report)
	r.Run(ctx, []Endpoint{e}, Options{Prefix: "t-", Timeout: time.Minute, OnAWS: true, Function: "works"})
	r.Count()
	return r
}

func TestHealthyServerPassesAndKeepsOtherTopics(t *testing.T) {
	t.Parallel()
	e := start(t, nil)
	must(e.Client.CreateTopic(t.Context(), "t-1-mine", client.TopicConfig{}))
	r := runAll(t.Context(), e)
	if !r.OK || r.Passed != 13 || strings.Count(r.Text(), "cost model") != 4 {
		t.Error(r.Text())
	}
	if got := topicsOf(t, e); !slices.Equal(got, []string{"t-1-mine"}) {
		t.Errorf("topics afterwards: %v", got)
	}
}

func TestEachCheckNoticesItsFault(t *testing.T) {
	t.Parallel()
	ignored := respond(200, `{"results":[{"ok":true}]}`)
	firstMessage := func(w http.ResponseWriter, r *http.Request, server http.Handler) {
		r.URL.Path = strings.TrimRight(r.URL.Path, "0123456789") + "0"
		server.ServeHTTP(w, r)
	}
	var wg sync.WaitGroup // most cases only wait, so they need no limit
	for _, tc := range []struct {
		check  string
		faults faults
		status Status
		want   string
	}{
		{"connect", faults{`^GET`: respond(200, `{}`)}, Fail, "never created"},
		{"produce", faults{`^GET \S+/messages/`: firstMessage}, Fail, "body differs"},
		{"claim", faults{`/ack `: ignored, `/claims `: failAfter(2)}, Fail, "waiting for a message"},
		{"retry", faults{`/release `: ignored, `/claims `: failAfter(2)}, Fail, "waiting for a message"},
		{"retry", faults{`/release `: rewrite(`{`, `{"count_delivery":false,`)}, Fail, "attempt 1"},
		{"dead letter", faults{`max_deliveries`: rewrite(`"max_deliveries":1`, `"max_deliveries":2`)}, Fail, "delivered again"},
		{"dead letter", faults{`/release `: ignored, `/claims `: failAfter(3)}, Fail, "waiting for a message in t-target"},
		{"delay", faults{`^PUT /v1/topics/[^/ ]+ `: rewrite(`{`, `{"delays":"ignored"`)}, Fail, "ignored the delay"},
		{"upload", faults{`^PUT \S*uploads/`: respond(403, `<Error><Code>AccessDenied</Code></Error>`)}, Fail, "presigned URL was rejected"},
		{"split", faults{`/split `: respond(200, `{}`)}, Fail, "still accepts messages"},
		{"forward", faults{`/trigger `: respond(200, `{}`), `/claims `: failAfter(1)}, Fail, "waiting for a message in t-target"},
		{"forward", faults{`/trigger `: respond(403, `{"error":{"code":"forbidden","message":"see forwardAdmins"}}`)}, NotChecked, "add your role"},
		{"sqs", faults{`\.SendMessage`: rewrite(`"MessageBody":"`, `"MessageBody":"x`)}, Fail, "body differs"},
		{"sqs", faults{`^POST / `: dropRequestHeader}, Fail, "pass the request headers X-Amz-Target"},
		{"sqs", faults{`^POST / `: dropResponseHeader}, Fail, "pass the response header x-amzn-query-error"},
		{"sqs", faults{`\.SendMessage`: respond(503, `{"message":"Service Unavailable"}`)}, Fail, "quota of concurrent functions"},
		{"function", faults{`/trigger `: rewrite("works", "crashes")}, Fail, "the function failed"},
		{"function", faults{`/trigger `: rewrite("works", "missing")}, Fail, "dry run failed"},
		{"function", faults{`/trigger `: respond(200, `{}`)}, Fail, "no trigger"},
		{"sqs", faults{`^POST / `: respond(403, "")}, NotChecked, EnvKeyID},
		{"claim", faults{`/claims |^GET /v1/topics/t `: respond(503, "")}, Fail, "doctor --postgres"},
		{"sns", faults{`=Publish`: rewrite("Message=", "Message=x")}, Fail, "body differs"},
		{"sns", faults{`=CreateTopic`: loseResponse}, Fail, "HTTP 502"},
		{"sqs", faults{`\.CreateQueue`: loseResponse}, Fail, "HTTP 502"},
		{"produce", faults{`^PUT`: loseResponse}, Fail, "create topic"},
	} {
		wg.Go(func() {
			t.Run(tc.check, func(t *testing.T) {
				all := append(checks(), connectCheck())
				p := newProbe(start(t, tc.faults), time.Minute)
				r := p.run(t.Context(), all[slices.IndexFunc(all, func(c check) bool { return c.name == tc.check })])
				if r.Status != tc.status || r.Fix == "" || !strings.Contains(r.Message+r.Fix, tc.want) {
					t.Errorf("got %+v, want %s with %q", r, tc.status, tc.want)
				}
				p.removeAll(t.Context())
				if left := topicsOf(t, p.Endpoint); len(left) > 0 {
					t.Errorf("topics afterwards: %v", left)
				}
			})
		})
	}
	wg.Wait()
}

func loseResponse(w http.ResponseWriter, r *http.Request, server http.Handler) {
	server.ServeHTTP(httptest.NewRecorder(), r)
	w.WriteHeader(http.StatusBadGateway)
}

func disconnect(http.ResponseWriter, *http.Request, http.Handler) { panic(http.ErrAbortHandler) }

func TestWrongOrderIsNoticed(t *testing.T) {
	t.Parallel()
	p, sent := newProbe(start(t, nil), time.Minute), newMessages(2, 1)
	if err := p.createTopic(t.Context(), p.topic, ordered()); err != nil {
		t.Fatal(err)
	}
	must(p.produce(t.Context(), sent[1], sent[0]))
	if err := p.consumeInOrder(t.Context(), p.topic, sent); err == nil || !strings.Contains(err.Error(), "out of order") {
		t.Errorf("got %v", err)
	}
}

func TestCheckHasTimeLimit(t *testing.T) {
	t.Parallel()
	e := start(t, faults{`^GET`: func(_ http.ResponseWriter, r *http.Request, _ http.Handler) { <-r.Context().Done() }})
	if r := newProbe(e, 50*time.Millisecond).run(t.Context(), connectCheck()); r.Status != Fail || !strings.Contains(r.Message, "--check-timeout") {
		t.Errorf("got %+v", r)
	}
}

func TestInterruptDuringCreationLeavesNoTopic(t *testing.T) {
	t.Parallel()
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	e := start(t, faults{`^PUT \S+/t-1-forward `: func(w http.ResponseWriter, r *http.Request, server http.Handler) {
		interrupt()
		server.ServeHTTP(w, r.WithContext(t.Context()))
	}})
	r := runAll(ctx, e)
	if left := topicsOf(t, e); r.OK || !r.Interrupted || r.Failed > 0 || len(left) > 0 {
		t.Errorf("topics afterwards: %v\n%s", left, r.Text())
	}
}

func TestFailedRemovalNamesTheTopic(t *testing.T) {
	t.Parallel()
	e := start(t, faults{`^DELETE \S+/t-1-retry `: respond(503, "")})
	r := runAll(t.Context(), e)
	if r.OK || r.Failed != 1 || !slices.Equal(r.Left, topicsOf(t, e)) || !strings.Contains(r.Redacted().Text(), "could not remove t-1-retry:") {
		t.Error(r.Text())
	}
}

func TestServerThatStopsIsNamedAsTheCause(t *testing.T) {
	t.Parallel()
	refuse := &http.Client{Transport: &http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) {
		return nil, &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
	}}}
	const address = "http://127.0.0.1"
	c := must(client.New(address, client.Options{HTTPClient: refuse, Retry: client.RetryPolicy{Attempts: 1}}))
	defer c.Close()
	e := Endpoint{Client: c, AWS: &AWSClient{URL: address, HTTP: refuse}}
	for _, check := range checks() {
		r := newProbe(e, time.Minute).run(t.Context(), check)
		if r.Status != Fail || !strings.Contains(r.Fix, "still running") || strings.Contains(r.Fix, check.fix) {
			t.Errorf("got %+v", r)
		}
	}
}

// The endpoint stops responding after it has created its first topic.
func TestTopicsOfAnUnresponsiveEndpointAreRemovedThroughItsPeer(t *testing.T) {
	t.Parallel()
	for name, peerID := range map[string]string{"same deployment": "a", "another deployment": "b"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			servers := func(id string) fault { return respond(200, `{"servers":[{"id":"`+id+`","self":true}]}`) }
			var stopped, restarted atomic.Bool
			e := start(t, faults{``: func(w http.ResponseWriter, r *http.Request, server http.Handler) {
				switch {
				case stopped.Load() && !restarted.Load():
					disconnect(w, r, server)
				case r.URL.Path == "/v1/servers":
					servers("a")(w, r, server)
				default:
					stopped.Store(r.Method == http.MethodPut || r.Header.Get("X-Amz-Target") == "AmazonSQS.CreateQueue")
					server.ServeHTTP(w, r)
				}
			}})
			options := Options{Timeout: time.Minute, Function: "works"}
			run := &endpointRun{Endpoint: e, options: options, prefix: "t-"}
			run.runAll(t.Context(), make(chan struct{}, 1))
			restarted.Store(true)
			r := &Report{Results: run.results}
			r.Count()
			if r.Failed != 1 || r.NotChecked != len(checks())-1 || !strings.Contains(r.Text(), "still running") {
				t.Error(r.Text())
			}
			peer := &endpointRun{Endpoint: e, options: options, servers: []wire.Server{{ID: peerID}}}
			run.finishCleanup(t.Context(), []*endpointRun{run, peer})
			if left := topicsOf(t, e); !slices.Equal(left, run.left) || (len(left) == 0) != (peerID == "a") {
				t.Errorf("topics afterwards: %v; reported: %v", left, run.left)
			}
		})
	}
}

func TestEndpointThatStopsDuringARemovalFails(t *testing.T) {
	t.Parallel()
	run := &endpointRun{Endpoint: start(t, faults{`^DELETE |Action=Delete|\.DeleteQueue`: disconnect}), options: Options{Timeout: time.Minute}, prefix: "t-"}
	run.runAll(t.Context(), make(chan struct{}, 1))
	r := &Report{Results: run.results}
	r.Count()
	if r.OK || r.Failed != 1 {
		t.Error(r.Text())
	}
}

// A gateway responds for a throttled function to the first request of each kind, including the removals.
func TestThrottledChecksAreRepeated(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"produce", "sqs", "sns"} {
		var seen sync.Map
		e := start(t, faults{``: func(w http.ResponseWriter, r *http.Request, server http.Handler) {
			kind := r.Method + r.Header.Get("X-Amz-Target") + r.Header.Get("Content-Type")
			if _, again := seen.LoadOrStore(kind, true); !again {
				respond(503, `{"message":"Service Unavailable"}`)(w, r, server)
				return
			}
			server.ServeHTTP(w, r)
		}})
		p, notices := newProbe(e, time.Minute), 0
		p.options.Retries, p.options.Notify = 10, func(string, ...any) { notices++ }
		r := p.run(t.Context(), checks()[slices.IndexFunc(checks(), func(c check) bool { return c.name == name })])
		p.removeAll(t.Context())
		seen.Store(http.MethodGet, true)
		if left := topicsOf(t, e); r.Status != Pass || !strings.Contains(r.Message, "at attempt") || notices == 0 || len(left) > 0 {
			t.Errorf("got %+v after %d notices; topics afterwards: %v", r, notices, left)
		}
	}
}
