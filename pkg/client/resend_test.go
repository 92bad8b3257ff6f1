package client_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// retryBlocker is a transport to a complete in-process server. Once armed, it fails the first attempt of a produce
// request, and blocks the second attempt until the test releases it.
type retryBlocker struct {
	handler http.Handler
	// fail may or may not apply the first attempt, and returns what the client sees of it.
	fail func(send func() *http.Response) (*http.Response, error)

	armed    atomic.Bool
	attempts atomic.Int64
	failed   chan struct{} // closed after the first attempt
	again    chan struct{} // closed when the second attempt has arrived
	letIn    chan struct{}
}

func (d *retryBlocker) RoundTrip(r *http.Request) (*http.Response, error) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return nil, err
	}
	in := httptest.NewRequest(r.Method, r.URL.String(), bytes.NewReader(body)).WithContext(r.Context())
	in.Header = r.Header.Clone()
	send := func() *http.Response {
		w := httptest.NewRecorder()
		d.handler.ServeHTTP(w, in)
		return w.Result()
	}
	if r.Method != http.MethodPost || !strings.HasSuffix(r.URL.Path, "/messages") || !d.armed.Load() {
		return send(), nil
	}
	switch d.attempts.Add(1) {
	case 1:
		defer close(d.failed)
		return d.fail(send)
	case 2:
		close(d.again)
		select {
		case <-d.letIn:
		case <-r.Context().Done():
			return nil, r.Context().Err()
		}
	}
	return send(), nil
}

// rejectingStore is a store that can be configured to reject commits to one segment.
type rejectingStore struct {
	meta.Store
	segment atomic.Pointer[queue.SegmentID]
}

func (s *rejectingStore) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if id := s.segment.Load(); id != nil && op.Target() == record.HeadKey(*id) {
		return meta.Result{}, &queue.Error{Op: "apply", Kind: queue.KindThrottled}
	}
	return s.Store.Apply(ctx, op)
}

// A request fails, its segments are split or merged, and only then is it retried. Flush must not return before the
// retry has its response. Clients of other systems have had this bug: they forgot a sealed segment's requests, and let
// Flush return, before resending them to the successors. When Flush returns, each message is stored once, in its key's
// order, under the id in its result.
func TestFlushWaitsForTheResend(t *testing.T) {
	t.Parallel()
	const total, keys = 120, 10
	response := func(status int, code queue.Code) (*http.Response, error) {
		w := httptest.NewRecorder()
		w.WriteHeader(status)
		_, _ = fmt.Fprintf(w, `{"error":{"code":%q,"message":"scripted","retryable":true}}`, code)
		return w.Result(), nil
	}
	lost := errors.New("connection reset")
	for name, how := range map[string]struct {
		// stored is the number of messages that the first attempt stores, or -1 for some of them.
		stored int
		fail   func(setRejecting func(bool), send func() *http.Response) (*http.Response, error)
	}{
		"lost on its way": {0, func(func(bool), func() *http.Response) (*http.Response, error) { return nil, lost }},
		"response lost": {total, func(_ func(bool), send func() *http.Response) (*http.Response, error) {
			_ = send().Body.Close()
			return nil, lost
		}},
		"throttled": {0, func(func(bool), func() *http.Response) (*http.Response, error) {
			return response(429, queue.CodeThrottled)
		}},
		"unavailable": {0, func(func(bool), func() *http.Response) (*http.Response, error) {
			return response(503, queue.CodeUnavailable)
		}},
		"outcome unknown": {total, func(_ func(bool), send func() *http.Response) (*http.Response, error) {
			_ = send().Body.Close()
			return response(503, queue.CodeOutcomeUnknown)
		}},
		"one segment rejects": {-1, func(setRejecting func(bool), send func() *http.Response) (*http.Response, error) {
			setRejecting(true)
			defer setRejecting(false)
			return send(), nil
		}},
	} {
		for guard, warm := range map[string]int{"first call": 0, "with a sequence": 1} {
			for change, apply := range map[string]func(*testing.T, *client.Client){"split": splitAll, "merge": mergeAll} {
				t.Run(name+"/"+guard+"/"+change, func(t *testing.T) {
					t.Parallel()
					faketime.Test(t, func(t *testing.T) {
						d, store, c := newRetryBlocker(t)
						var second queue.SegmentID
						for s, err := range c.OpenSegments(t.Context(), "orders") {
							if err != nil {
								t.Fatal(err)
							}
							second = s.ID
						}
						d.fail = func(send func() *http.Response) (*http.Response, error) {
							return how.fail(func(on bool) {
								store.segment.Store(nil)
								if on {
									store.segment.Store(&second)
								}
							}, send)
						}
						p, err := client.NewProducer(c, "orders", client.ProducerOptions{Lanes: 1, Linger: 5 * time.Millisecond})
						if err != nil {
							t.Fatal(err)
						}
						for range warm { // a lane's first request uses an Idempotency-Key rather than a sequence
							if _, err := p.SendSync(t.Context(), client.Message{Key: []byte("warm"), Body: []byte("0")}); err != nil {
								t.Fatal(err)
							}
						}
						d.armed.Store(true)
						futures := make([]*client.Future, total)
						for i := range futures {
							futures[i], err = p.Send(t.Context(), client.Message{Key: fmt.Appendf(nil, "key-%d", i%keys), Body: []byte(strconv.Itoa(i))})
							if err != nil {
								t.Fatal(err)
							}
						}
						flushed := make(chan error, 1)
						go func() { flushed <- p.Flush(t.Context()) }()
						<-d.failed
						apply(t, c)
						<-d.again
						time.Sleep(10 * time.Second)
						synctest.Wait()
						select {
						case err := <-flushed:
							t.Fatalf("Flush returned before the retry: %v", err)
						default:
						}
						before := len(storedAt(t, c)) - warm
						if how.stored >= 0 && before != how.stored || how.stored < 0 && (before == 0 || before == total) {
							t.Fatalf("%d messages are stored before the second attempt, want %d", before, how.stored)
						}
						close(d.letIn)
						if err := <-flushed; err != nil {
							t.Fatal(err)
						}
						stored := storedAt(t, c)
						if len(stored) != total+warm {
							t.Errorf("%d messages are stored after Flush, want %d", len(stored), total+warm)
						}
						last := map[queue.SegmentID]map[int]queue.Offset{}
						for i, f := range futures {
							r, ok := f.Result()
							if !ok || r.Err != nil || stored[r.ID] != strconv.Itoa(i) {
								t.Fatalf("message %d after Flush: ready %v, %v, and %s holds %q", i, ok, r.Err, r.ID, stored[r.ID])
							}
							in := last[r.ID.Segment]
							if in == nil {
								in = map[int]queue.Offset{}
								last[r.ID.Segment] = in
							}
							if before, ok := in[i%keys]; ok && before >= r.ID.Offset {
								t.Errorf("message %d is before an earlier one of its key", i)
							}
							in[i%keys] = r.ID.Offset
						}
						if err := p.Close(t.Context()); err != nil {
							t.Error(err)
						}
					})
				})
			}
		}
	}
}

func newRetryBlocker(t *testing.T) (*retryBlocker, *rejectingStore, *client.Client) {
	stores := teststore.New(t, teststore.Options{RealTime: true})
	store := &rejectingStore{Store: stores.Meta}
	s := testsys.New(stores, system.Deps{Meta: store})
	d := &retryBlocker{
		handler: rest.New(s.Process.System, rest.Deps{}),
		failed:  make(chan struct{}), again: make(chan struct{}), letIn: make(chan struct{}),
	}
	c, err := client.New("http://queue.test", client.Options{HTTPClient: &http.Client{Transport: d}, Random: seed.Source(t)})
	if err != nil {
		t.Fatal(err)
	}
	_, err = c.CreateTopic(t.Context(), "orders", client.TopicConfig{Scaling: &client.Scaling{MinSegments: client.Of(2)}})
	if err != nil {
		t.Fatal(err)
	}
	// Allow the two segments to be merged.
	if _, err := c.UpdateTopic(t.Context(), "orders", client.TopicPatch{Scaling: &client.Scaling{MinSegments: client.Of(1)}}); err != nil {
		t.Fatal(err)
	}
	return d, store, c
}

func openIDs(t *testing.T, c *client.Client) (ids []queue.SegmentID) {
	t.Helper()
	for s, err := range c.OpenSegments(t.Context(), "orders") {
		if err != nil {
			t.Fatal(err)
		}
		ids = append(ids, s.ID)
	}
	return ids
}

func splitAll(t *testing.T, c *client.Client) {
	t.Helper()
	for _, id := range openIDs(t, c) {
		if made, err := c.Split(t.Context(), "orders", id, client.SplitOptions{Into: 3}); err != nil || len(made.Made) < 2 {
			t.Fatalf("Split returned %+v, %v; want at least 2 segments", made, err)
		}
	}
}

func mergeAll(t *testing.T, c *client.Client) {
	t.Helper()
	if made, err := c.Merge(t.Context(), "orders", openIDs(t, c), client.MergeOptions{}); err != nil || len(made.Made) != 1 {
		t.Fatalf("Merge returned %+v, %v; want 1 segment", made, err)
	}
}

// storedAt returns the body of every message in the topic, by id.
func storedAt(t *testing.T, c *client.Client) map[client.MessageID]string {
	t.Helper()
	out := map[client.MessageID]string{}
	for s, err := range c.Segments(t.Context(), "orders") {
		if err != nil {
			t.Fatal(err)
		}
		for at := s.FirstOffset; at < s.NextOffset; {
			page, err := c.ReadRecords(t.Context(), "orders", client.RecordsOptions{Segment: s.ID, Offset: at, Limit: queue.MaxPageSize})
			if err != nil || page.NextOffset <= at {
				t.Fatalf("segment %s at %d: %v", s.ID, at, err)
			}
			for _, m := range page.Messages {
				out[m.ID] = string(m.Body)
			}
			at = page.NextOffset
		}
	}
	return out
}
