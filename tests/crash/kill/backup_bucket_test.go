//go:build unix

package kill

import (
	"bytes"
	"context"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/tests/support/fakes3"
	"github.com/spillway-mq/spillway/tests/support/servers"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// faultyBucket is an HTTP proxy in front of a store. It fails requests before and after they take effect.
type faultyBucket struct {
	// Bucket has the proxy's endpoint.
	servers.Bucket
	store http.Handler
	// failFirstAttempts fails each request once, which a command must survive.
	failFirstAttempts atomic.Bool
	// unreachable fails all requests before they take effect.
	unreachable atomic.Bool
	// restorePoints counts those that the server knows to be stored. faults counts from the last setFaultRate.
	restorePoints, faults, active atomic.Int64

	mu        sync.Mutex // guards the following
	rng       *rand.Rand
	faultRate float64
	// stored has the URL paths of the successful uploads.
	stored []string
}

type bucketFault int

const (
	throttled bucketFault = iota
	disconnectedBefore
	failedAfter
	disconnectedAfter
	// appliedLate takes effect after the server has seen the failure, and probably after its next attempt.
	appliedLate
	noFault
)

func newFaultyBucket(t *testing.T, store servers.Bucket, seed uint64) *faultyBucket {
	target, err := url.Parse(store.Endpoint)
	if err != nil {
		t.Fatal(err)
	}
	b := &faultyBucket{Bucket: store, rng: rand.New(rand.NewPCG(seed, 0)), store: &httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) {
		r.SetURL(target)
		r.Out.Host = r.In.Host // the signature covers it
	}}}
	b.Endpoint = fakes3.Serve(t, b).Endpoint
	return b
}

func (b *faultyBucket) setFaultRate(rate float64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.faultRate = rate
	b.faults.Store(0)
}

// awaitIdle waits for the requests of a server that has ended.
func (b *faultyBucket) awaitIdle(t *testing.T) {
	wait.For(t, "the bucket's last request", func() bool { return b.active.Load() == 0 })
}

func (b *faultyBucket) chooseFault(r *http.Request) bucketFault {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.unreachable.Load() {
		return disconnectedBefore
	}
	if b.rng.Float64() < b.faultRate || b.failFirstAttempts.Load() && strings.Contains(r.Header.Get("Amz-Sdk-Request"), "attempt=1;") {
		b.faults.Add(1)
		return bucketFault(b.rng.IntN(int(noFault)))
	}
	return noFault
}

// ServeHTTP implements http.Handler.
func (b *faultyBucket) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	b.active.Add(1)
	defer b.active.Add(-1)
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return
	}
	r = r.Clone(context.Background()) // a store finishes a request whose client has gone
	r.Body = io.NopCloser(bytes.NewReader(body))
	switch b.chooseFault(r) {
	case throttled:
		http.Error(w, "<Error><Code>SlowDown</Code></Error>", http.StatusServiceUnavailable)
	case disconnectedBefore:
		panic(http.ErrAbortHandler)
	case failedAfter:
		b.store.ServeHTTP(httptest.NewRecorder(), r)
		http.Error(w, "<Error><Code>InternalError</Code></Error>", http.StatusInternalServerError)
	case disconnectedAfter:
		b.store.ServeHTTP(httptest.NewRecorder(), r)
		panic(http.ErrAbortHandler)
	case appliedLate:
		b.active.Add(1)
		time.AfterFunc(300*time.Millisecond, func() {
			defer b.active.Add(-1)
			b.store.ServeHTTP(httptest.NewRecorder(), r)
		})
		panic(http.ErrAbortHandler)
	case noFault:
		b.store.ServeHTTP(w, r)
		if r.Method == http.MethodPut {
			b.recordUpload(r.URL.Path)
		}
	}
}

func (b *faultyBucket) recordUpload(path string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.stored = append(b.stored, path)
	if strings.Contains(path, "/log/") && !strings.HasSuffix(path, "-0") {
		b.restorePoints.Add(1)
	}
}

// uploads returns the paths of the uploaded files of a kind, such as "log", oldest first.
func (b *faultyBucket) uploads(kind string) []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(b.stored), func(path string) bool { return !strings.Contains(path, "/"+kind+"/") })
}
