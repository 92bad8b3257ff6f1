package client

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// ackWithResults serves an ack request if it has results, and reports whether it did.
func (s *fakeServer) ackWithResults(w http.ResponseWriter, body []byte) bool {
	var in wire.ReceiptsRequest
	if err := json.Unmarshal(body, &in); err != nil || len(in.Results) == 0 {
		return false
	}
	if s.maxAckBytes > 0 && len(body) > s.maxAckBytes {
		w.WriteHeader(http.StatusRequestEntityTooLarge)
		return true
	}
	s.acks = append(s.acks, in.Receipts)
	var response wire.ReceiptsAnswer
	for _, result := range in.Results {
		outcome := s.resultRefusal(result.Receipt)
		if outcome.OK {
			outcome = s.settleAll(&wire.ReleaseRequest{Receipts: []string{result.Receipt}}, true)[0]
		}
		if outcome.OK {
			s.results = append(s.results, string(mustBase64(string(result.BodyBase64)))+string(s.objects[result.Object]))
		}
		response.Results = append(response.Results, outcome)
	}
	writeFake(w, 200, response)
	return true
}

func (s *fakeServer) resultRefusal(text string) wire.ReceiptResult {
	if receipt, _ := queue.ParseReceipt(text); s.refuseResult != nil && s.refuseResult(receipt.Lo) != "" {
		code := s.refuseResult(receipt.Lo)
		s.resultsBlocked = code == queue.CodeResultTopicUnavailable
		return wire.ReceiptResult{Error: &wire.Error{Code: code, Retryable: code.Retryable()}}
	}
	return wire.ReceiptResult{OK: true}
}

func (s *fakeServer) uploadResult(w http.ResponseWriter, receipt string) {
	response := wire.ReceiptsAnswer{Results: []wire.ReceiptResult{s.resultRefusal(receipt)}}
	if name := "/objects/" + receipt; response.Results[0].OK {
		response.Upload = &wire.UploadsAnswer{Uploads: []wire.Upload{{Object: name, URL: "http://fake" + name, Method: http.MethodPut}}}
	}
	writeFake(w, 200, response)
}

func unavailableUntil(end time.Time) func(queue.Offset) queue.Code {
	return func(queue.Offset) queue.Code {
		if time.Now().Before(end) {
			return queue.CodeResultTopicUnavailable
		}
		return ""
	}
}

func returns(body string) Handler {
	return func(_ context.Context, m *Received) error {
		m.SetResult([]byte(body), nil)
		return nil
	}
}

// resultSizes has a result that travels in the ack, and one that is uploaded.
func resultSizes() map[string]string {
	return map[string]string{"inline": "done", "uploaded": strings.Repeat("x", maxInlineResultBytes+1)}
}

func (r *runningConsumer) finish() {
	r.t.Helper()
	if err := <-r.done; err != nil {
		r.t.Fatal(err)
	}
}

func TestResultsShareRequestsAndNeverPiggyback(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s := newFake(t)
		s.fill(300)
		consume(t, s, ConsumerOptions{Prefetch: 300, MaxMessages: 300, Limit: 300}, returns("done")).finish()
		if len(s.results) != 300 || len(s.acks) != 1 {
			t.Errorf("got %d results in %d requests, want 300 in 1", len(s.results), len(s.acks))
		}
	})
}

func TestFinishedJobsWaitForTheResultTopic(t *testing.T) {
	t.Parallel()
	for name, body := range resultSizes() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			faketime.Test(t, func(t *testing.T) {
				s := newFake(t)
				s.fill(3)
				s.refuseResult = unavailableUntil(time.Now().Add(10 * s.visibility))
				var warnings atomic.Int64
				o := ConsumerOptions{Limit: 3, NoAutoExtend: true, OutageTimeout: time.Second}
				r := consumeWith(t, s, Options{OnWarning: func(string) { warnings.Add(1) }}, o, returns(body))
				r.finish()
				if !slices.Equal(s.results, []string{body, body, body}) || s.extended < 10 || warnings.Load() != 1 || len(r.errors()) > 0 {
					t.Errorf("got %d results, %d extensions, %d warnings and the errors %v", len(s.results), s.extended, warnings.Load(), r.errors())
				}
			})
		})
	}
}

func TestShutdownReleasesJobsThatWaitForTheResultTopic(t *testing.T) {
	t.Parallel()
	for name, body := range resultSizes() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			faketime.Test(t, func(t *testing.T) {
				s := newFake(t)
				s.fill(1)
				s.refuseResult = unavailableUntil(time.Now().Add(time.Hour))
				r := consumeWith(t, s, Options{OnWarning: func(string) {}}, ConsumerOptions{DrainTimeout: time.Hour}, returns(body))
				time.Sleep(time.Minute)
				began := time.Now()
				if err := r.stop(); err != nil || time.Since(began) > settleGrace {
					t.Errorf("the shutdown took %v, and returned %v", time.Since(began), err)
				}
				if len(s.releases) != 1 || s.releases[0].CountDelivery == nil || !errors.Is(errors.Join(r.errors()...), ErrResultTopicUnavailable) {
					t.Errorf("got the releases %+v and the errors %v, want one that is uncounted and reported", s.releases, r.errors())
				}
			})
		})
	}
}

func TestShutdownWithoutADrainTimeoutWaitsForTheResultTopic(t *testing.T) {
	t.Parallel()
	for name, body := range resultSizes() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			faketime.Test(t, func(t *testing.T) {
				s := newFake(t)
				s.fill(1)
				s.refuseResult = unavailableUntil(time.Now().Add(5 * time.Minute))
				r := consumeWith(t, s, Options{OnWarning: func(string) {}}, ConsumerOptions{}, returns(body))
				time.Sleep(time.Minute)
				if err := r.stop(); err != nil || !slices.Equal(s.results, []string{body}) || len(s.releases) > 0 {
					t.Errorf("got %v, %d results and the releases %+v", err, len(s.results), s.releases)
				}
			})
		})
	}
}

func TestFinishedJobsAreRetriedWhileTheirClaimsLast(t *testing.T) {
	t.Parallel()
	for name, body := range resultSizes() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			faketime.Test(t, func(t *testing.T) {
				s := newFake(t)
				s.fill(1)
				end := time.Now().Add(10 * s.visibility)
				s.refuseResult = func(queue.Offset) queue.Code {
					return map[bool]queue.Code{true: queue.CodeUnavailable}[time.Now().Before(end)]
				}
				o := ConsumerOptions{Limit: 1, OutageTimeout: time.Second}
				consumeWith(t, s, Options{OnWarning: func(string) {}}, o, returns(body)).finish()
				if !slices.Equal(s.results, []string{body}) || len(s.releases) > 0 {
					t.Errorf("got %d results and the releases %+v", len(s.results), s.releases)
				}
			})
		})
	}
}

func TestResultOfAnEndedJobIsReportedAndNotReleased(t *testing.T) {
	t.Parallel()
	for _, code := range []queue.Code{queue.CodeClaimLost, queue.CodeResultUnconfirmed} {
		faketime.Test(t, func(t *testing.T) {
			s := newFake(t)
			s.fill(1)
			s.refuseResult = func(queue.Offset) queue.Code { return code }
			r := consume(t, s, ConsumerOptions{Limit: 1}, returns("done"))
			r.finish()
			if len(s.releases) > 0 || !errors.Is(errors.Join(r.errors()...), CodeError(code)) {
				t.Errorf("%s: got the releases %+v and the errors %v", code, s.releases, r.errors())
			}
		})
	}
}

func TestRefusedResultFailsOnlyItsMessage(t *testing.T) {
	t.Parallel()
	for _, code := range []queue.Code{queue.CodeNoResultTopic, queue.CodeTooLarge} {
		for _, body := range resultSizes() {
			faketime.Test(t, func(t *testing.T) {
				s := newFake(t)
				s.fill(3)
				s.refuseResult = func(o queue.Offset) queue.Code { return map[queue.Offset]queue.Code{1: code}[o] }
				consume(t, s, ConsumerOptions{Limit: 3}, returns(body)).finish()
				if len(s.results) != 2 || len(s.releases) != 1 || !strings.Contains(s.releases[0].Reason, string(code)) || s.releases[0].CountDelivery != nil {
					t.Errorf("%s: got %d results and the releases %+v", code, len(s.results), s.releases)
				}
			})
		}
	}
}

func TestMessageDoesNotOvertakeARefusedResultOfItsKey(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s := newFake(t)
		s.fill(2)
		s.ordering, s.log[0].Key, s.log[1].Key = new(OrderingKey), []byte("k"), []byte("k")
		s.refuseResult = func(queue.Offset) queue.Code { return queue.CodeTooLarge }
		var followerRanAfter atomic.Int64 // releases
		followerRanAfter.Store(-1)
		r := consume(t, s, ConsumerOptions{}, func(ctx context.Context, m *Received) error {
			if m.ID.Offset == 1 {
				followerRanAfter.CompareAndSwap(-1, int64(s.count("release")))
			}
			return returns("done")(ctx, m)
		})
		r.until("two releases", func(s *fakeServer) bool { return len(s.releases) >= 2 })
		if err := r.stop(); err != nil || followerRanAfter.Load() == 0 {
			t.Errorf("got %v; the second message ran after %d releases", err, followerRanAfter.Load())
		}
	})
}

func TestWhichResultIsStored(t *testing.T) {
	t.Parallel()
	fails := func(ctx context.Context, m *Received) error { return errors.Join(returns("partial")(ctx, m), errLost) }
	ignoresFailure := func(next Handler) Handler {
		return func(ctx context.Context, m *Received) error { _ = next(ctx, m); return nil }
	}
	copies := func(next Handler) Handler {
		return func(ctx context.Context, m *Received) error { return next(ctx, new(*m)) }
	}
	for name, row := range map[string]struct {
		options ConsumerOptions
		handler Handler
		acked   bool
		want    []string
	}{
		"failure":           {handler: fails},
		"ignored failure":   {options: ConsumerOptions{Middleware: []Middleware{ignoresFailure}}, handler: fails, acked: true},
		"copy of a message": {options: ConsumerOptions{Middleware: []Middleware{copies}}, handler: returns("done"), acked: true, want: []string{"done"}},
		"empty":             {handler: returns(""), acked: true, want: []string{""}},
		"NoAck":             {options: ConsumerOptions{NoAck: true}, handler: returns("done")},
		"invalid header": {handler: func(_ context.Context, m *Received) error {
			m.SetResult(nil, map[string]string{"name": "\xff"})
			return nil
		}},
		"short reader": {handler: func(ctx context.Context, m *Received) error {
			return m.SetResultReader(ctx, strings.NewReader("do"), 4, nil)
		}},
		"late ack": {options: ConsumerOptions{NoAutoExtend: true}, acked: true, want: []string{"done"}, handler: func(ctx context.Context, m *Received) error {
			time.Sleep(time.Hour)
			return m.SetResultReader(ctx, strings.NewReader("done"), 4, nil)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			faketime.Test(t, func(t *testing.T) {
				s := newFake(t)
				s.fill(1)
				row.options.Limit = 1
				consumeWith(t, s, Options{OnWarning: func(string) {}}, row.options, row.handler).finish()
				if s.done[0] != row.acked || !slices.Equal(s.results, row.want) {
					t.Errorf("acknowledged: %v with the results %q, want %v with %q", s.done[0], s.results, row.acked, row.want)
				}
			})
		})
	}
}

func TestAckWithResultsSplitsRequests(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct{ clientLimit, proxyLimit, requests, stored int }{
		"one request":                  {requests: 1, stored: 8},
		"the client's limit":           {clientLimit: 30_000, requests: 4, stored: 8},
		"a proxy's limit":              {proxyLimit: 30_000, requests: 4, stored: 8},
		"a proxy refuses every result": {proxyLimit: 1000},
	} {
		s := newFake(t)
		s.fill(8)
		s.maxAckBytes = row.proxyLimit
		c := s.client(Options{MaxRequestBytes: row.clientLimit})
		messages, err := c.Claim(t.Context(), "orders", "billing", ClaimOptions{MaxMessages: 8, VisibilityTimeout: time.Hour})
		if err != nil {
			t.Fatal(err)
		}
		var acks []ResultAck
		for _, m := range messages {
			acks = append(acks, ResultAck{m.Receipt, JobResult{Body: bytes.Repeat([]byte("x"), 10_000)}})
		}
		errs, err := c.AckWithResults(t.Context(), "orders", "billing", acks)
		if err != nil || len(s.acks) != row.requests || len(s.results) != row.stored || errors.Is(errs[7], ErrTooLarge) != (row.stored == 0) {
			t.Errorf("%s: got %d results in %d requests, and the errors %v, %v", name, len(s.results), len(s.acks), errs, err)
		}
	}
}

func TestBusyConsumerGathersResultsWhereRequestsCostMoney(t *testing.T) {
	t.Parallel()
	requests := make(map[string]int)
	for _, pollPause := range []string{"", "20"} {
		faketime.Test(t, func(t *testing.T) {
			s := newFake(t)
			s.fill(1000)
			s.pollPause = pollPause
			consume(t, s, ConsumerOptions{Limit: 1000}, func(ctx context.Context, m *Received) error {
				time.Sleep(10 * time.Millisecond)
				return returns("done")(ctx, m)
			}).finish()
			requests[pollPause] = len(s.acks)
		})
	}
	if requests["20"] > 10 || requests[""] < 100 {
		t.Errorf("got %d requests with a poll pause and %d without, want at most 10 and one for each round of handlers", requests["20"], requests[""])
	}
}
