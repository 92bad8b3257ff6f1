package client

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// waitServer holds each request until the test responds to it.
type waitServer struct {
	*testing.T
	client   *Client
	requests chan heldWait
}

type heldWait struct {
	*http.Request
	ids      []string
	response chan any
}

func newWaitServer(t *testing.T) *waitServer {
	s := &waitServer{T: t, requests: make(chan heldWait, 100)}
	var err error
	s.client, err = New("http://fake", Options{HTTPClient: &http.Client{Transport: s}, Retry: RetryPolicy{Attempts: 1}})
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func (s *waitServer) RoundTrip(r *http.Request) (*http.Response, error) {
	held := heldWait{Request: r, ids: strings.Split(r.URL.Query().Get("ids"), ","), response: make(chan any, 1)}
	s.requests <- held
	rec := httptest.NewRecorder()
	select {
	case <-r.Context().Done():
		return nil, r.Context().Err()
	case response := <-held.response:
		switch response := response.(type) {
		case error:
			return nil, response
		case queue.Code:
			writeFake(rec, response.Status(), wire.ErrorAnswer{Error: wire.Error{Code: response}})
		default:
			writeFake(rec, http.StatusOK, response)
		}
	}
	return rec.Result(), nil
}

// respond takes a body, an error code or an error of the transport.
func (h heldWait) respond(response any) {
	h.response <- response
	synctest.Wait()
}

// after lets d pass, and returns the requests since its last call, which must have these numbers of IDs.
func (s *waitServer) after(d time.Duration, sizes ...int) (requests []heldWait) {
	s.Helper()
	time.Sleep(d)
	synctest.Wait()
	var got []int
	for len(s.requests) > 0 {
		requests = append(requests, <-s.requests)
	}
	slices.SortStableFunc(requests, func(a, b heldWait) int { return len(a.ids) - len(b.ids) })
	for _, r := range requests {
		got = append(got, len(r.ids))
	}
	if !slices.Equal(got, sizes) {
		s.Fatalf("got requests with %v IDs, want %v", got, sizes)
	}
	return requests
}

// waitCall is a call of WaitForResult. Read its fields after synctest.Wait.
type waitCall struct {
	status *JobStatus
	err    error
}

func (s *waitServer) wait(ctx context.Context, id string) *waitCall {
	return s.waitWith(ctx, id, ResultOptions{ResultTopic: "r"})
}

func (s *waitServer) waitWith(ctx context.Context, id string, o ResultOptions) *waitCall {
	call := new(waitCall)
	go func() { call.status, call.err = s.client.WaitForResult(ctx, "t", "s", id, o) }()
	synctest.Wait()
	return call
}

// wantOutcomes compares each call with the next of want: nil for a job that has ended, errStillWaiting, or an error.
func (s *waitServer) wantOutcomes(calls []*waitCall, want ...error) {
	s.Helper()
	synctest.Wait()
	for i, call := range calls {
		got := call.err
		if got == nil && call.status == nil {
			got = errStillWaiting
		}
		if !errors.Is(got, want[i]) {
			s.Errorf("wait %d: got %v, want %v", i, got, want[i])
		}
	}
}

var errStillWaiting = errors.New("the call has not returned")

func waitID(n int) string { return fmt.Sprintf("0123456789abcdef-%d", n) }

func endedJobs(ids ...string) (response wire.JobWait) {
	for _, id := range ids {
		response.Jobs = append(response.Jobs, wire.EndedJob{ID: id, Job: &wire.JobResult{State: JobFinished}})
	}
	return response
}

func testWaits(t *testing.T, test func(*waitServer)) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) { test(newWaitServer(t)) })
}

func TestWaitsShareRequests(t *testing.T) {
	testWaits(t, func(s *waitServer) {
		var calls []*waitCall
		for n := range 1001 {
			calls = append(calls, s.wait(s.Context(), waitID(n)))
		}
		requests := s.after(gapPerWaitRequest, 1, 200, 200, 200, 200, 200)
		s.after(1498 * time.Millisecond)
		requests[1].respond(endedJobs(requests[1].ids[:2]...))
		requests[1] = s.after(0, 198)[0]
		if query := requests[1].URL.Query(); requests[1].URL.Path != "/v1/topics/r/results/wait" || query.Get("waited") != "1.500" || query.Get("wait") != "20" {
			s.Errorf("got the request %.200s", requests[1].URL)
		}
		for _, r := range requests {
			r.respond(endedJobs(r.ids...))
		}
		s.wantOutcomes(calls, make([]error, len(calls))...)
		s.after(time.Hour)
		s.wait(s.Context(), waitID(0))
		s.after(0, 1)[0].respond(endedJobs(waitID(0)))
		if len(s.client.waiters.byKey) > 0 {
			s.Error("a waiter has outlived its waits")
		}
	})
}

func TestWaitsWithLongOrBadIDs(t *testing.T) {
	testWaits(t, func(s *waitServer) {
		for n := range 201 {
			s.wait(s.Context(), fmt.Sprintf("1800000000000-0123456789abcdef-%d", 1000+n))
		}
		for _, id := range []string{"", "a,b", strings.Repeat("1", 10_000)} {
			s.wantOutcomes([]*waitCall{s.wait(s.Context(), id)}, ErrInvalidArgument)
		}
		s.after(gapPerWaitRequest, 1, 56, 144)
	})
}

func TestCallersOfOneJobGetTheirOwnResults(t *testing.T) {
	testWaits(t, func(s *waitServer) {
		id := waitID(0)
		earlier, a, b := s.wait(s.Context(), id), s.wait(s.Context(), id), s.wait(s.Context(), id)
		s.after(0, 1)[0].respond(endedJobs(id)) // from before the later calls, and perhaps from before a retry of the job
		s.wantOutcomes([]*waitCall{earlier, a, b}, nil, errStillWaiting, errStillWaiting)
		job := &wire.JobResult{State: JobSucceeded, Progress: []byte("1"), Result: &wire.Message{Body: new("done")}}
		s.after(0, 1)[0].respond(wire.JobWait{Jobs: []wire.EndedJob{{ID: id, Job: job}}})
		clear(a.status.Result.Body)
		clear(a.status.Progress)
		if string(b.status.Result.Body) != "done" || string(b.status.Progress) != "1" {
			s.Errorf("got %+v after the other caller has changed its own", b.status)
		}
	})
}

func TestWaitsPauseAsTheServerAsks(t *testing.T) {
	testWaits(t, func(s *waitServer) {
		s.wait(s.Context(), waitID(0))
		s.after(0, 1)[0].respond(wire.JobWait{RetryAfter: 30})
		s.after(30*time.Second - 1)
		s.after(1, 1)[0].respond(wire.JobWait{RetryAfter: 30})

		// A new wait takes the paused one along, and is checked once more before its deadline.
		ctx, cancel := context.WithTimeout(s.Context(), 10*time.Second)
		defer cancel()
		hurried := s.wait(ctx, waitID(1))
		s.after(0, 2)[0].respond(wire.JobWait{RetryAfter: 30})
		s.after(9 * time.Second)
		s.after(time.Millisecond, 2)[0].respond(wire.JobWait{RetryAfter: 30})
		s.after(29 * time.Second)
		s.wantOutcomes([]*waitCall{hurried}, context.DeadlineExceeded)
		s.after(time.Second, 1)
	})
}

func TestCancelEndsOneWaitAndTheLastOneItsRequest(t *testing.T) {
	testWaits(t, func(s *waitServer) {
		var calls []*waitCall
		var cancels []context.CancelFunc
		for n := range 3 {
			ctx, cancel := context.WithCancel(s.Context())
			calls = append(calls, s.wait(ctx, waitID(n)))
			cancels = append(cancels, cancel)
		}
		requests := s.after(gapPerWaitRequest, 1, 2)
		requests[0].respond(wire.JobWait{RetryAfter: 1})
		cancels[0]()
		cancels[1]()
		s.wantOutcomes(calls, context.Canceled, context.Canceled, errStillWaiting)
		s.after(2 * time.Second)
		before := requests[1].Context().Err()
		cancels[2]()
		s.wantOutcomes(calls[2:], context.Canceled)
		if after := requests[1].Context().Err(); before != nil || after == nil {
			s.Errorf("got %v for the request before its last wait ended, and %v after", before, after)
		}
		s.after(time.Hour)
	})
}

func TestWaitsOutlastAnOutageOnceTheServerHasResponded(t *testing.T) {
	testWaits(t, func(s *waitServer) {
		unanswered := s.wait(s.Context(), waitID(0))
		s.after(0, 1)[0].respond(errLost)
		s.wantOutcomes([]*waitCall{unanswered}, errLost)

		calls := []*waitCall{s.wait(s.Context(), waitID(0)), s.wait(s.Context(), waitID(1))}
		s.after(0, 1)[0].respond(wire.JobWait{})
		request := s.after(0, 2)[0]
		for delay := defaultMinDelay; delay < defaultMaxDelay; delay *= 2 {
			request.respond(errLost)
			s.after(delay/2 - 1)
			request = s.after(delay/2+1, 2)[0]
		}
		request.respond(endedJobs(request.ids...))
		s.wantOutcomes(calls, nil, nil)
	})
}

func TestErrorOfAnIDConcernsOnlyItsWait(t *testing.T) {
	testWaits(t, func(s *waitServer) {
		calls := []*waitCall{s.wait(s.Context(), waitID(0)), s.wait(s.Context(), waitID(1)), s.wait(s.Context(), waitID(2))}
		s.after(0, 1)[0].respond(wire.JobWait{})
		s.after(0, 3)[0].respond(wire.JobWait{Jobs: []wire.EndedJob{
			{ID: waitID(0), Error: &wire.Error{Code: queue.CodeMessageNotFound}},
			{ID: waitID(1), Error: &wire.Error{Code: queue.CodeThrottled, Retryable: true, Details: &wire.Details{RetryAfter: 2}}},
		}})
		s.after(2*time.Second-1, 1)[0].respond(queue.CodeForbidden)
		s.after(1, 1)[0].respond(endedJobs(waitID(1)))
		s.wantOutcomes(calls, ErrMessageNotFound, nil, ErrForbidden)
	})
}

func TestWaitsReadTheirResultTopicOnceUnlessItChanges(t *testing.T) {
	testWaits(t, func(s *waitServer) {
		call := s.waitWith(s.Context(), waitID(0), ResultOptions{})
		settings := func(resultTopic string) wire.Subscription {
			return wire.Subscription{CreatedAt: 1, ModifiedAt: 1, Config: wire.SubscriptionConfig{ResultTopic: &resultTopic}}
		}
		var paths []string
		for _, response := range []any{settings("old"), wire.JobWait{}, queue.CodeResultLookupDisabled, settings("new"), endedJobs(waitID(0))} {
			request := s.after(0, 1)[0]
			paths = append(paths, strings.TrimPrefix(request.URL.Path, "/v1/topics/"))
			request.respond(response)
		}
		s.wantOutcomes([]*waitCall{call}, nil)
		if want := []string{"t/subscriptions/s", "old/results/wait", "old/results/wait", "t/subscriptions/s", "new/results/wait"}; !slices.Equal(paths, want) {
			s.Errorf("got the requests %v, want %v", paths, want)
		}
	})
}
