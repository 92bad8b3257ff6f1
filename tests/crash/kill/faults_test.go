//go:build unix

package kill

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/crash/linearizability"
	"github.com/spillway-mq/spillway/tests/support/history"
	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// TestCheckDetectsGroupFaults shows that the check of TestKillLoop detects what a faulty group commit would do. The
// clients' HTTP transport plants each fault once, in front of a correct server.
func TestCheckDetectsGroupFaults(t *testing.T) {
	var data string
	s := process.NewWith(t, process.Options{Args: func(addr, _ string) []string { return serveArgs(addr, data) }})
	for _, c := range []struct {
		name  string
		fault func(*faultyTransport, *http.Request, int) (*http.Response, error)
	}{
		{"no fault", nil},
		{"a response before the group is durable", (*faultyTransport).respondEarly},
		{"IDs for the wrong caller", (*faultyTransport).swapResponses},
		{"a retry stored twice", (*faultyTransport).storeRetryAgain},
	} {
		t.Run(c.name, func(t *testing.T) {
			data = t.TempDir()
			s.Start()
			defer s.Kill()
			transport := &faultyTransport{next: s.Pool, fault: c.fault, planted: make(chan struct{})}
			clients := linearizability.New(linearizability.Options{
				Seed: 1, Endpoint: func(int) string { return s.URL() }, HTTPClient: &http.Client{Transport: transport},
				Interval: pace, Timeout: 30 * time.Second, Visibility: time.Second,
			})
			clients.SetUp(t.Context(), t, 1)
			clients.StartBursts(t.Context(), burstProducers)
			awaitGroup(t, clients)
			if c.fault != nil {
				wait.Receive(t, "an opportunity to plant the fault", transport.planted)
			}
			clients.Stop()
			s.Kill()
			s.Start()

			check := &linearizability.ErrorRecorder{TB: t}
			clients.CheckHistory(t.Context(), check, history.Options{Tolerance: clockTolerance, Dir: t.TempDir()}, "")
			report := check.Report()
			t.Log(report)
			if c.fault == nil && report != "" {
				t.Error("the check fails without a fault")
			}
			if c.fault != nil && !strings.Contains(report, "the log model rejects") {
				t.Error("the model of the log did not detect the fault")
			}
		})
	}
}

// faultyTransport passes produce requests to fault, with their number of messages, until that has closed planted.
type faultyTransport struct {
	next    http.RoundTripper
	fault   func(*faultyTransport, *http.Request, int) (*http.Response, error)
	planted chan struct{}

	mu sync.Mutex // lets one request at a time reach fault, and guards the fields below
	// last is the result of the previous request.
	last wire.Run
	// held is a request that was acknowledged as heldRun and is not stored yet.
	held    *http.Request
	heldRun wire.Run
	// dropped is the producer whose response was dropped.
	dropped string
}

// RoundTrip implements http.RoundTripper.
func (f *faultyTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	if f.fault == nil || r.Header.Get("Content-Type") != wire.MediaTypeBatch {
		return f.next.RoundTrip(r)
	}
	body, err := io.ReadAll(r.Body)
	if err := errors.Join(err, r.Body.Close()); err != nil {
		return nil, err
	}
	header, err := batch.ParseHeader(body)
	if err != nil {
		return nil, err
	}
	r = r.Clone(r.Context())
	r.Body = io.NopCloser(bytes.NewReader(body))
	f.mu.Lock()
	select {
	case <-f.planted:
		f.mu.Unlock()
		return f.next.RoundTrip(r)
	default:
		defer f.mu.Unlock()
		return f.fault(f, r, header.Records)
	}
}

// forward sends a request to the server and notes its result. The topic has one segment, so the result is a single run.
func (f *faultyTransport) forward(r *http.Request) error {
	resp, err := f.next.RoundTrip(r)
	if err != nil {
		return err
	}
	defer func() { _ = resp.Body.Close() }()
	var result wire.RunsAnswer
	if err := json.NewDecoder(resp.Body).Decode(&result); err != nil || len(result.Runs) != 1 {
		return errors.Join(fmt.Errorf("status %d with %d runs", resp.StatusCode, len(result.Runs)), err)
	}
	f.last = result.Runs[0]
	return nil
}

// respondEarly acknowledges a request with the next free offsets and does not store it, as if the server had been killed
// before the sync.
func (f *faultyTransport) respondEarly(r *http.Request, count int) (*http.Response, error) {
	if f.last.Count == 0 {
		return respond(&f.last, f.forward(r))
	}
	close(f.planted)
	return respond(following(f.last, count), nil)
}

// swapResponses stores two requests in the opposite order of the offsets that it reports for them.
func (f *faultyTransport) swapResponses(r *http.Request, count int) (*http.Response, error) {
	switch {
	case f.last.Count == 0:
		return respond(&f.last, f.forward(r))
	case f.held == nil:
		f.held, f.heldRun = r.WithContext(context.WithoutCancel(r.Context())), *following(f.last, count)
		return respond(&f.heldRun, nil)
	}
	close(f.planted)
	return respond(following(f.heldRun, count), errors.Join(f.forward(r), f.forward(f.held)))
}

// storeRetryAgain drops the response to a request with a sequence, and then stores its retry as a new request.
func (f *faultyTransport) storeRetryAgain(r *http.Request, _ int) (*http.Response, error) {
	switch producer := r.Header.Get(wire.HeaderProducerID); {
	case producer == "":
	case f.dropped == "":
		f.dropped = producer
		return nil, errors.Join(f.forward(r), io.ErrUnexpectedEOF)
	case f.dropped == producer:
		close(f.planted)
		r.Header.Del(wire.HeaderProducerID)
		r.Header.Del(wire.HeaderProducerSequence)
	}
	return f.next.RoundTrip(r)
}

// following returns the result for count messages that are appended right after run.
func following(run wire.Run, count int) *wire.Run {
	run.Offset, run.Count = run.Offset+queue.Offset(run.Count), count
	return &run
}

// respond returns a response with one run, or err if that is not nil.
func respond(run *wire.Run, err error) (*http.Response, error) {
	if err != nil {
		return nil, err
	}
	w := httptest.NewRecorder()
	w.Header().Set("Content-Type", "application/json")
	err = json.NewEncoder(w).Encode(wire.RunsAnswer{Runs: []wire.Run{*run}})
	return w.Result(), err
}
