package rest_test

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/docs"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestValidRequestIDIsKept(t *testing.T) {
	for sent, kept := range map[string]bool{
		"abc-1": true, strings.Repeat("x", 128): true, strings.Repeat("x", 129): false,
		"a b": false, "a\tb": false, "é": false, "": false,
	} {
		a := newAPI(t)
		r := httptest.NewRequest("GET", "/v1/topics", nil)
		if sent != "" {
			r.Header["X-Request-Id"] = []string{sent}
		}
		got := a.send(t, r, "").Header.Get("X-Request-Id")
		if (got == sent) != kept || got == "" {
			t.Errorf("sent %q, got %q, want kept: %t", sent, got, kept)
		}
	}
}

func TestUnknownPathIsNotFound(t *testing.T) {
	for _, target := range []string{
		"/", "/v1", "/v1/", "/v1/topics/", "/v1//topics", "/v1/topics/../topics", "/v1/topics/a/", "/v1/topics/a//messages",
		"/v1/topics/a/seal/x", "/v1/topics/a/truncate/x", "/v1/topics/a/rename/x", "/v1/topics/a/fork/x", "/v1/links", "/v1/topics/a/redrive/x/y",
		"/v1/topics/a/segments/0123456789abcdef/merge", "/v1/topics/a/segments/split", "/v1/objects", "/HEALTHZ", "/healthz/x", "/v2/topics",
	} {
		for _, method := range []string{"GET", "POST", "PUT", "HEAD", "OPTIONS", "TRACE", "BREW"} {
			got := newAPI(t).do(t, method, target, "")
			if got.StatusCode != 404 || got.apiError().Code != queue.CodeRouteNotFound {
				t.Errorf("%s %s: got %d %s, want route_not_found", method, target, got.StatusCode, got.body)
			}
		}
	}
}

func TestMethodNotAllowed(t *testing.T) {
	a, allowed := newPopulatedAPI(t), map[string][]string{}
	for _, r := range httpapi.Routes() {
		allowed[r.Pattern] = append(allowed[r.Pattern], r.Method)
	}
	for _, r := range httpapi.Routes() {
		target := a.fill(r.Pattern)
		got := a.do(t, "BREW", target, "")
		if got.StatusCode != 405 || got.apiError().Code != queue.CodeMethodNotAllowed {
			t.Errorf("%s: got %d %s, want method_not_allowed", target, got.StatusCode, got.body)
		}
		for _, m := range allowed[r.Pattern] {
			if !strings.Contains(got.Header.Get("Allow"), m) {
				t.Errorf("%s: Allow %q lacks %s", target, got.Header.Get("Allow"), m)
			}
		}
	}
}

func TestEveryGetRouteSupportsHead(t *testing.T) {
	a := newPopulatedAPI(t)
	a.enableLookups(t, billing, "orders.green")
	withResult := strings.NewReplacer(
		"{topic}/results/{id}", "orders.green/results/{segment}-0?topic=orders&subscription=billing",
		"{topic}/results/wait", "orders.green/results/wait?ids={segment}-0&topic=orders&subscription=billing",
		"{topic}/jobs/wait", "videos/jobs/wait?ids={segment}-0",
		"{topic}/jobs/{id}", "videos/jobs/"+a.submitJob(t, "k"), "{topic}/job-queue", "videos/job-queue",
	)
	for _, r := range httpapi.Routes() {
		if r.Method != "GET" {
			continue
		}
		if got := a.do(t, "HEAD", a.fill(withResult.Replace(r.Pattern)), ""); got.StatusCode != 200 {
			t.Errorf("%s: got %d, want 200", r.Pattern, got.StatusCode)
		}
	}
}

func TestOperationalRoutesUseTheirHandlers(t *testing.T) {
	a := newAPI(t)
	if got := a.do(t, "GET", "/v1/openapi.yaml", ""); !bytes.Equal(got.body, docs.OpenAPI) {
		t.Error("the spec is not served")
	}
	if got := a.do(t, "GET", "/metrics", ""); string(got.body) != "up 1\n" {
		t.Errorf("got %s, want the output of Deps.Metrics", got.body)
	}
	if got := a.do(t, "GET", "/v1/objects/uploads/a?sig=x", ""); string(got.body) != "/v1/objects/uploads/a" {
		t.Errorf("got %s, want the output of Deps.Objects", got.body)
	}
	bare := newAPI(t, func(d *rest.Deps) {
		d.Metrics, d.Objects = nil, nil
		d.Ready = func(context.Context) error { return errors.New("starting") }
	})
	if got := bare.do(t, "GET", "/readyz", ""); got.StatusCode != 503 {
		t.Errorf("/readyz: got %d, want 503", got.StatusCode)
	}
	for _, target := range []string{"/metrics", "/v1/objects/a"} {
		if got := bare.do(t, "GET", target, ""); got.StatusCode != 404 {
			t.Errorf("%s: got %d, want 404", target, got.StatusCode)
		}
	}
}

func TestBearerTokenIsRequired(t *testing.T) {
	a := newAPI(t, func(d *rest.Deps) { d.Token = "s3cret" })
	for _, target := range []string{"/healthz", "/v1/objects/uploads/a"} {
		if got := a.do(t, "GET", target, ""); got.StatusCode != 200 {
			t.Errorf("%s: got %d, want 200", target, got.StatusCode)
		}
	}
	for _, c := range []struct {
		header string
		ok     bool
	}{
		{"", false},
		{"Bearer", false},
		{"Bearer ", false},
		{"Bearer s3cre", false},
		{"Bearer s3cret2", false},
		{"Basic s3cret", false},
		{"s3cret", false},
		{"Bearer s3cret", true},
		{"bearer s3cret", true},
	} {
		for _, target := range []string{"/v1/topics", "/metrics", "/v1/openapi.yaml"} {
			got := a.do(t, "GET", target, "", "Authorization", c.header)
			if (got.StatusCode == 200) != c.ok || !c.ok && (got.StatusCode != 401 || got.Header.Get("WWW-Authenticate") == "") {
				t.Errorf("%q %s: got %d, want accepted: %t", c.header, target, got.StatusCode, c.ok)
			}
		}
		// An unauthenticated client does not even learn which paths exist.
		if got := a.do(t, "GET", "/v1/nothing", "", "Authorization", c.header); !c.ok && got.StatusCode != 401 {
			t.Errorf("%q: got %d for an unknown path, want 401", c.header, got.StatusCode)
		}
	}
	if got := a.do(t, "GET", "/v1/objects/%2e%2e/topics", ""); string(got.body) != "/v1/objects/../topics" {
		t.Errorf("escaped dots: got %s, want the request to stay with the object handler", got.body)
	}
	if got := a.do(t, "GET", "/v1/objects/../topics", ""); got.StatusCode != 404 {
		t.Errorf("dots in an object path: got %d, want 404", got.StatusCode)
	}
}

func TestLogHasNoSecrets(t *testing.T) {
	var log bytes.Buffer
	var seen []rest.Observation
	a := newAPI(t, func(d *rest.Deps) {
		d.Token = "s3cret"
		d.Logger = slog.New(slog.NewJSONHandler(&log, &slog.HandlerOptions{Level: slog.LevelDebug}))
		d.Observe = func(o rest.Observation) { seen = append(seen, o) }
	})
	auth := []string{"Authorization", "Bearer s3cret", "X-Request-Id", "rid-1"}
	a.do(t, "POST", "/v1/topics/orders/messages", `{"messages":[{"body":"topsecret"}]}`, auth...)
	a.do(t, "POST", "/v1/topics/orders/messages", `{"messages":[{"body":"topsecret","ttl":-5}],"x":"topsecret"}`, auth...)
	a.do(t, "POST", "/v1/topics/orders/messages", `topsecret`, auth...)
	a.do(t, "GET", "/v1/objects/uploads/a?sig=topsecret", "")
	a.do(t, "GET", "/v1/topics?prefix=topsecret", "", auth...)
	for _, word := range []string{"secret", "s3cret", "Bearer"} {
		if strings.Contains(log.String(), word) {
			t.Errorf("%q is in the log:\n%s", word, log.String())
		}
	}
	if n := strings.Count(log.String(), `"request_id":"rid-1"`); n != 4 {
		t.Errorf("got %d lines with the request ID, want 4:\n%s", n, log.String())
	}
	if !strings.Contains(log.String(), `"level":"DEBUG"`) || len(seen) != 5 || seen[0].Route != "/v1/topics/{topic}/messages" || seen[0].Received == 0 || seen[0].Sent == 0 {
		t.Errorf("got %+v, want 5 observations with route and sizes, and debug lines:\n%s", seen, log.String())
	}
}

// The connection is aborted, so that no client mistakes the partial response for a complete one.
func TestPanicAfterPartialResponseAbortsConnection(t *testing.T) {
	objects := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = w.Write([]byte("half"))
		panic("late")
	})
	s := httptest.NewServer(newAPI(t, func(d *rest.Deps) { d.Objects = objects }).handler)
	defer s.Close()
	resp, err := http.Get(s.URL + "/v1/objects/a")
	if err != nil {
		return // aborted before the headers were sent
	}
	defer func() { _ = resp.Body.Close() }()
	if _, err := new(bytes.Buffer).ReadFrom(resp.Body); err == nil {
		t.Error("a partial response looks complete")
	}
}

// The connection of a client that is still sending is closed gracefully. A reset could overtake the response, and the
// client would see only the reset.
func TestResponseSurvivesUnreadBody_Slow(t *testing.T) {
	objects := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusForbidden) })
	s := httptest.NewServer(newAPI(t, func(d *rest.Deps) { d.Objects = objects }).handler)
	defer s.Close()
	for path, want := range map[string]int{"/v1/objects/a": 403, "/v1/topics/orders/messages": 413, "/nothing": 404} {
		t.Run(path, func(t *testing.T) { sendHalf(t, s.Listener.Addr().String(), path, want) })
	}
}

func sendHalf(t *testing.T, address, path string, want int) {
	conn, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close() }()
	// The body never ends, and the server must not wait for it.
	_ = conn.SetDeadline(time.Now().Add(5 * time.Second))
	_, err = fmt.Fprintf(conn, "POST %s HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%s", path, queue.MaxRequestBytes+1, make([]byte, 64<<10))
	if err != nil {
		t.Fatal(err)
	}
	in := bufio.NewReader(conn)
	resp, err := http.ReadResponse(in, nil)
	if err != nil || resp.StatusCode != want {
		t.Fatalf("%v, want %d: %v", resp, want, err)
	}
	_, _ = io.Copy(io.Discard, resp.Body)
	if _, err := in.ReadByte(); !errors.Is(err, io.EOF) {
		t.Errorf("after the response: %v, want the end", err)
	}
}

// respondWith returns the response of a handler that fails with err.
func respondWith(t *testing.T, err error) response {
	t.Helper()
	a := newAPI(t, func(d *rest.Deps) { d.Backup = func(http.ResponseWriter, *http.Request) error { return err } })
	return a.do(t, "POST", "/backup", "")
}

func TestEveryErrorCodeHasItsStatusAndHidesItsCause(t *testing.T) {
	for _, row := range queue.Codes() {
		got := respondWith(t, &queue.Error{
			Op: "op", Subject: "orders", Kind: queue.KindInternal, Code: row.Code, Message: "secret cause", Err: errors.New("deeper"),
		})
		if got.StatusCode != row.Status || got.apiError().Code != row.Code {
			t.Errorf("got %d %s, want %d with %s", got.StatusCode, got.body, row.Status, row.Code)
		}
		if row.Status == 500 && strings.Contains(string(got.body), "secret") || strings.Contains(string(got.body), "deeper") {
			t.Errorf("%s: the response reveals the cause: %s", row.Code, got.body)
		}
	}
}

func TestRetryAfterIsRoundedUp(t *testing.T) {
	got := respondWith(t, &queue.Error{Kind: queue.KindThrottled, Code: queue.CodeTooManyInFlight, RetryAfter: 2500 * time.Millisecond})
	wantEqual(t, "header", got.Header.Get("Retry-After"), "3")
	wantEqual(t, "field", got.apiError().Details.RetryAfter, 2.5)
}

func TestPlainContextErrorsAreCanceled(t *testing.T) {
	wantEqual(t, "code", respondWith(t, context.DeadlineExceeded).apiError().Code, queue.CodeCanceled)
}

func TestPanicIsLoggedAndHiddenFromTheClient(t *testing.T) {
	var log bytes.Buffer
	a := newAPI(t, func(d *rest.Deps) {
		d.Logger = slog.New(slog.NewTextHandler(&log, nil))
		d.Ready = func(context.Context) error { panic("boom") }
	})
	got := a.do(t, "GET", "/readyz", "")
	if got.StatusCode != 500 || got.apiError().Code != queue.CodeInternal || strings.Contains(string(got.body), "boom") {
		t.Errorf("got %d %s, want 500 without the panic's value", got.StatusCode, got.body)
	}
	if !strings.Contains(log.String(), "boom") {
		t.Errorf("the panic is not in the log: %s", log.String())
	}
}

// Only pages from the allowed origins may call. By default there are none.
func TestCORSAllowsOnlyConfiguredOrigins(t *testing.T) {
	const page = "https://shop.example"
	for name, c := range map[string]struct {
		origins []string
		allowed bool
	}{
		"default": {nil, false}, "this": {[]string{"http://localhost:3000", "https://Shop.Example"}, true},
		"other": {[]string{"https://shop.example.org"}, false}, "all": {[]string{"*"}, true},
	} {
		t.Run(name, func(t *testing.T) {
			a := newAPI(t, func(d *rest.Deps) { d.Token, d.Origins = "s3cret", c.origins })
			r := httptest.NewRequest("OPTIONS", "/v1/topics/orders/messages", nil)
			r.Header.Set("Origin", page)
			r.Header.Set("Access-Control-Request-Method", "POST")
			r.Header.Set("Access-Control-Request-Headers", "authorization,content-type")
			w := httptest.NewRecorder()
			a.handler.ServeHTTP(w, r)
			h := w.Result().Header
			if got := h.Get("Access-Control-Allow-Origin"); (w.Code == 204) != c.allowed || (got == page) != c.allowed {
				t.Errorf("preflight: got %d %v, want allowed: %t", w.Code, h, c.allowed)
			}
			if c.allowed && h.Get("Access-Control-Allow-Headers") != "authorization,content-type" {
				t.Errorf("preflight: got %v, want the requested headers allowed", h)
			}
			for token, status := range map[string]int{"Bearer s3cret": 200, "Bearer wrong": 401} {
				got := a.do(t, "GET", "/v1/topics", "", "Origin", page, "Authorization", token)
				if got.StatusCode != status || (got.Header.Get("Access-Control-Allow-Origin") == page) != c.allowed {
					t.Errorf("%s: got %d %v, want %d and allowed: %t", token, got.StatusCode, got.Header, status, c.allowed)
				}
			}
			h = a.do(t, "GET", "/v1/topics", "", "Authorization", "Bearer s3cret").Header
			if h.Get("Access-Control-Allow-Origin") != "" || slices.Contains(h.Values("Vary"), "Origin") != (c.origins != nil) {
				t.Errorf("request without an origin: got %v, want no allowed origin, and Vary: Origin if CORS is on", h)
			}
		})
	}
}

func TestRequestForAnotherDeploymentHasNoEffect(t *testing.T) {
	a := newAPI(t, func(d *rest.Deps) { d.Deployment, d.Token, d.Origins = "ours", "s3cret", []string{"*"} })
	for _, c := range []struct {
		deployment, token string
		status            int
	}{
		{"theirs", "s3cret", 421}, {"theirs", "wrong", 421}, {"ours", "wrong", 401}, {"ours", "s3cret", 201}, {"", "s3cret", 200},
	} {
		got := a.do(t, "PUT", "/v1/topics/new", `{}`, // 201 shows that no earlier request has created the topic
			wire.HeaderDeployment, c.deployment, "Authorization", "Bearer "+c.token, "Origin", "https://shop.example")
		if got.StatusCode != c.status {
			t.Errorf("%+v: got %d %s", c, got.StatusCode, got.body)
		}
		if got.Header.Get(wire.HeaderDeployment) != "ours" || got.Header.Get("Access-Control-Expose-Headers") != "*" {
			t.Errorf("%+v: got the headers %v, want the deployment, readable by a browser", c, got.Header)
		}
	}
	got := a.withDeps(rest.Deps{}).do(t, "GET", orders, "", wire.HeaderDeployment, "theirs")
	if got.StatusCode != 200 || got.Header.Values(wire.HeaderDeployment) != nil {
		t.Errorf("without an ID: got %d %v, want the header ignored and not sent", got.StatusCode, got.Header)
	}
}
