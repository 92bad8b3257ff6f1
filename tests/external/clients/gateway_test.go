//go:build clients

package clients

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// gateway is a reverse proxy in front of a deployment. It records the workers' requests, and lets a scenario respond to them.
type gateway struct {
	url     string
	t       *testing.T
	forward http.Handler

	mu       sync.Mutex // guards the fields below
	requests []*request
	rule     rule
}

// rule returns the handler of a request, or nil to forward the request. Calls do not overlap, and must not block.
type rule func(*request) http.Handler

// request is a request that a gateway has received.
type request struct {
	method, path string
	header       http.Header
	at           time.Time
	// claim holds the body of a claim request.
	claim struct {
		MaxMessages int `json:"max_messages"`
		Wait        float64
		Ack         []string
		Deliver     string
	}
	// release holds the body of a release.
	release wire.ReleaseRequest
	// isExcuse is set for the extension with which a worker announces its stop.
	isExcuse bool
	// finished is set once the gateway has responded, or has noticed that the client gave up.
	finished atomic.Bool
}

func anyRequest(*request) bool { return true }
func isProduce(r *request) bool {
	return r.method == http.MethodPost && !strings.Contains(r.path, "/subscriptions/")
}
func isClaim(r *request) bool     { return path.Base(r.path) == "claims" }
func isExtension(r *request) bool { return path.Base(r.path) == "extend" && !r.isExcuse }
func isEndPoll(r *request) bool {
	return r.method == http.MethodDelete && strings.Contains(r.path, "/polls/")
}
func isExcuse(r *request) bool   { return r.isExcuse }
func isRelease(r *request) bool  { return path.Base(r.path) == "release" }
func carriesAck(r *request) bool { return path.Base(r.path) == "ack" || len(r.claim.Ack) > 0 }
func isLongPoll(r *request) bool { return r.claim.Wait > 0 }

// isFailure matches a release that counts its deliveries.
func isFailure(r *request) bool {
	return isRelease(r) && (r.release.CountDelivery == nil || *r.release.CountDelivery)
}

func (d *deployment) startGateway() *gateway {
	forward := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: d.Addr})
	forward.Transport = d.Pool // closing any httptest.Server disturbs the default transport
	forward.ErrorHandler = func(w http.ResponseWriter, r *http.Request, _ error) { disconnect().ServeHTTP(w, r) }
	g := &gateway{t: d.t, forward: forward}
	server := httptest.NewServer(g)
	d.t.Cleanup(server.Close)
	g.url = server.URL
	return g
}

func (g *gateway) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return // the client has disconnected
	}
	r.Body = io.NopCloser(bytes.NewReader(body))
	received := &request{method: r.Method, path: r.URL.Path, header: r.Header.Clone(), at: time.Now()}
	received.isExcuse = isExtension(received) && bytes.Contains(body, []byte(`"count_delivery"`))
	if isClaim(received) {
		if err := json.Unmarshal(body, &received.claim); err != nil {
			g.t.Errorf("decode a claim request: %v", err)
		}
	}
	if isRelease(received) {
		if err := json.Unmarshal(body, &received.release); err != nil {
			g.t.Errorf("decode a release: %v", err)
		}
	}
	defer received.finished.Store(true)
	g.route(received).ServeHTTP(w, r)
}

// route records a request and returns its handler.
func (g *gateway) route(r *request) http.Handler {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.requests = append(g.requests, r)
	if g.rule != nil {
		if h := g.rule(r); h != nil {
			return h
		}
	}
	return g.forward
}

// setRule replaces the rule for later requests. With nil, the gateway forwards all of them.
func (g *gateway) setRule(r rule) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.rule = r
}

// intercept passes the matching requests to h, and forwards the others.
func (g *gateway) intercept(matches func(*request) bool, h http.Handler) {
	g.setRule(func(r *request) http.Handler {
		if matches(r) {
			return h
		}
		return nil
	})
}

// interceptOnce passes the next matching request to h. The returned function reports whether that has happened.
func (g *gateway) interceptOnce(matches func(*request) bool, h http.Handler) (happened func() bool) {
	var used atomic.Bool
	g.setRule(func(r *request) http.Handler {
		if used.Load() || !matches(r) {
			return nil
		}
		used.Store(true)
		return h
	})
	return used.Load
}

// hold blocks the matching requests. The returned function waits for such a request, and responds to it with a handler.
func (g *gateway) hold(matches func(*request) bool) (respond func(http.Handler)) {
	handlers := make(chan http.Handler)
	g.intercept(matches, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		select {
		case h := <-handlers:
			h.ServeHTTP(w, r)
		case <-r.Context().Done():
		}
	}))
	return func(h http.Handler) {
		g.t.Helper()
		select {
		case handlers <- h:
		case <-time.After(wait.Limit):
			g.t.Fatal("waiting for a request: timed out")
		}
	}
}

// forwardWith sets a field of a JSON request, and forwards it.
func (g *gateway) forwardWith(field, value string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var fields map[string]json.RawMessage
		if err := json.NewDecoder(r.Body).Decode(&fields); err != nil {
			g.t.Errorf("decode the request to %s: %v", r.URL.Path, err)
			return
		}
		fields[field] = json.RawMessage(value)
		body, _ := json.Marshal(fields) // the server rejects an empty body
		r.Body, r.ContentLength = io.NopCloser(bytes.NewReader(body)), int64(len(body))
		g.forward.ServeHTTP(w, r)
	}
}

// received returns the matching requests so far, in the order of their arrival.
func (g *gateway) received(matches func(*request) bool) []*request {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(g.requests), func(r *request) bool { return !matches(r) })
}

// await returns the first n matching requests, and waits for the worker to send them if necessary.
func (g *gateway) await(worker *program, n int, matches func(*request) bool) []*request {
	g.t.Helper()
	worker.await(fmt.Sprintf("%d matching requests", n), func() bool { return len(g.received(matches)) >= n })
	return g.received(matches)[:n]
}

// page is a fixed response.
type page struct {
	status            int
	contentType, body string
}

func (p page) ServeHTTP(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", p.contentType)
	w.WriteHeader(p.status)
	_, _ = io.WriteString(w, p.body) // the client may have disconnected
}

func htmlPage(status int) page {
	return page{status, "text/html", "<h1>" + http.StatusText(status) + "</h1>"}
}

func unavailableFor(delay time.Duration) http.Handler {
	return withHeader("Retry-After", strconv.Itoa(int(delay.Seconds())), htmlPage(http.StatusServiceUnavailable))
}

func withHeader(name, value string, next http.Handler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set(name, value)
		next.ServeHTTP(w, r)
	}
}

// hang keeps the connection open and never responds.
func hang() http.HandlerFunc {
	return func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }
}

// disconnect closes the connection without a response.
func disconnect() http.HandlerFunc {
	return func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }
}

// startHungRequest returns a request of a producer with default settings, which stays open until the SDK's general request timeout.
// A scenario uses it to show that another operation ends before that timeout.
func (f *fixture) startHungRequest() *request {
	f.t.Helper()
	g := f.startGateway()
	g.intercept(isProduce, hang())
	producer := f.workerWith(settings{}).start(f.t, "produce", g.url)
	producer.writeLines(numbered(1, "hung"))
	must(f.t, producer.stdin.Close())
	return g.await(producer, 1, isProduce)[0]
}
