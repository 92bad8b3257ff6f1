//go:build localstack

package fleet

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/tests/support/wait"
)

// pollInterval is how often the balancer polls /readyz. drainDelay allows for ten polls.
const (
	pollInterval = 100 * time.Millisecond
	drainDelay   = 10 * pollInterval
)

// balancer sends each request to a random ready process, like a load balancer, so a retry usually reaches another
// process. It records unexpected failures.
type balancer struct {
	client *http.Client // sends its requests through the balancer
	inner  http.RoundTripper

	mu    sync.Mutex // guards all below
	rng   *rand.Rand
	all   []*process
	wrong []string
	// lost counts requests to killed processes that got no response. serverErrors counts responses with status 500 or
	// above.
	lost         int
	serverErrors map[string]int
	// slowest is the longest time to a response, including the wait of a long poll.
	slowest time.Duration
}

// newBalancer returns a balancer that polls its processes until the test ends.
func newBalancer(t *testing.T, seed uint64) *balancer {
	t.Helper()
	b := &balancer{inner: newClient(t).Transport, rng: rand.New(rand.NewPCG(seed, 7)), serverErrors: make(map[string]int)}
	b.client = &http.Client{Transport: b}
	ctx, stop := context.WithCancel(context.Background())
	var polling sync.WaitGroup
	polling.Go(func() {
		for ticker := time.NewTicker(pollInterval); ctx.Err() == nil; <-ticker.C {
			for _, p := range b.processes() {
				p.green.Store(p.ready(ctx, &http.Client{Transport: b.inner}))
			}
		}
	})
	t.Cleanup(func() {
		stop()
		polling.Wait()
	})
	return b
}

func (b *balancer) processes() []*process {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Clone(b.all)
}

// add registers a process and waits until it is ready.
func (b *balancer) add(t *testing.T, p *process) {
	t.Helper()
	b.mu.Lock()
	b.all = append(b.all, p)
	b.mu.Unlock()
	wait.For(t, p.name+" to become ready", p.green.Load)
}

// url returns the URL of a random ready process.
func (b *balancer) url() string {
	for deadline := time.Now().Add(patience); ; time.Sleep(pollInterval / 4) {
		var green []*process
		for _, p := range b.processes() {
			if p.green.Load() {
				green = append(green, p)
			}
		}
		if len(green) > 0 {
			return green[b.intN(len(green))].url
		}
		if time.Now().After(deadline) {
			return "http://127.0.0.1:1"
		}
	}
}

// intN returns a random number in [0, n).
func (b *balancer) intN(n int) int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.rng.IntN(n)
}

// RoundTrip implements http.RoundTripper. Requests that are not for a process are for presigned URLs.
func (b *balancer) RoundTrip(req *http.Request) (*http.Response, error) {
	began := time.Now()
	resp, err := b.inner.RoundTrip(req)
	var data []byte
	if err == nil {
		data, err = io.ReadAll(resp.Body)
		_ = resp.Body.Close()
		resp.Body = io.NopCloser(bytes.NewReader(data))
	}
	took := time.Since(began)
	var to *process
	for _, p := range b.processes() {
		if strings.HasPrefix(req.URL.String(), p.url) {
			to = p
		}
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	switch {
	case to == nil:
	case err == nil:
		to.served.Add(1)
		b.slowest = max(b.slowest, took)
		if resp.StatusCode >= http.StatusInternalServerError {
			b.serverErrors[fmt.Sprintf("%s: %.150s", req.URL.Path, data)]++
		}
	case to.killed.Load():
		b.lost++
	case req.Context().Err() == nil:
		b.wrong = append(b.wrong, fmt.Sprintf("%s %s got no response from %s, which was not killed", req.Method, req.URL.Path, to.name))
	}
	return resp, err
}

func (b *balancer) slowestCall() time.Duration {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.slowest
}

// check fails the test if a live process did not respond to a request, or if a process served none.
func (b *balancer) check(t *testing.T) {
	t.Helper()
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, w := range b.wrong {
		t.Error(w)
	}
	for _, p := range b.all {
		t.Logf("%s served %d requests", p.name, p.served.Load())
		if p.served.Load() == 0 {
			t.Errorf("%s received no requests", p.name)
		}
	}
	t.Logf("%d requests were lost with the killed processes; 5xx responses: %v", b.lost, b.serverErrors)
}
