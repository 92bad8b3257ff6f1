package client_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"path"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// oneJob returns a fixture and the event of its only message.
func oneJob(t *testing.T, config client.SubscriptionConfig, jobTimeout time.Duration) (*targetFixture, []byte) {
	t.Helper()
	f := newTargetFixture(t, config)
	next := f.queueEvents(jobTimeout)
	f.send(client.Message{Body: []byte("film")})
	return f, next()
}

func counting(calls *atomic.Int64) client.Handler {
	return func(context.Context, *client.Received) error {
		calls.Add(1)
		return nil
	}
}

// recordReleases returns a client, and the release requests that it has sent. Its requests must not overlap.
func (f *targetFixture) recordReleases() (*client.Client, *[]wire.ReleaseRequest) {
	var releases []wire.ReleaseRequest
	return f.clientVia(func(r *http.Request) (*http.Response, error) {
		if path.Base(r.URL.Path) == "release" {
			var in wire.ReleaseRequest
			body := must(io.ReadAll(r.Body))(f.t)
			noError(f.t, json.Unmarshal(body, &in))
			releases, r.Body = append(releases, in), io.NopCloser(bytes.NewReader(body))
		}
		return http.DefaultTransport.RoundTrip(r)
	}), &releases
}

func TestJobRunsOnceForDuplicateEvents(t *testing.T) {
	t.Parallel()
	f, event := oneJob(t, client.SubscriptionConfig{}, time.Hour)
	var duplicates atomic.Int64
	duplicate := f.lambda(f.c, counting(&duplicates))
	must(f.lambda(f.c, func(ctx context.Context, _ *client.Received) error {
		_, err := duplicate.Invoke(ctx, event)
		return err
	}).Invoke(t.Context(), event))(t)
	wantSame(t, "pending messages", len(f.pending()), 0)
	must(duplicate.Invoke(t.Context(), event))(t)
	wantSame(t, "calls for duplicates", duplicates.Load(), 0)
	wantSame(t, "errors", f.errors, nil)
}

func TestJobIsCanceledAndRetriedAfterItsTimeout_Slow(t *testing.T) {
	t.Parallel()
	f := newTargetFixture(t, client.SubscriptionConfig{})
	next := f.queueEvents(queue.MinJobTimeout)
	f.send(client.Message{Body: []byte("film")})
	late, second := next(), next()
	causes := make(chan error, 2)
	h := f.lambda(f.c, untilCanceled(causes))
	must(h.Invoke(t.Context(), late))(t)
	wantSame(t, "calls for the late event", len(causes), 0)
	must(h.Invoke(t.Context(), second))(t)
	if cause := wait.Receive(t, "the cause", causes); !errors.Is(cause, client.ErrClaimLost) || !f.reported(client.ErrClaimLost) {
		t.Errorf("cause %v, errors %v", cause, f.errors)
	}
	must(f.lambda(f.c, func(_ context.Context, m *client.Received) error {
		if m.Attempt != 3 {
			t.Errorf("attempt %d", m.Attempt)
		}
		return nil
	}).Invoke(t.Context(), next()))(t)
	f.awaitSettled()
}

func TestJobSurvivesLostResponses(t *testing.T) {
	t.Parallel()
	f, event := oneJob(t, client.SubscriptionConfig{}, time.Hour)
	const failures = 5 // more than the client's attempts
	requests := map[string]int{}
	c := f.clientVia(func(r *http.Request) (*http.Response, error) {
		verb := path.Base(r.URL.Path)
		requests[verb]++
		if requests[verb] > failures {
			return http.DefaultTransport.RoundTrip(r)
		}
		if verb == "extend" {
			if resp, err := http.DefaultTransport.RoundTrip(r); err == nil {
				_ = resp.Body.Close()
			}
		}
		return nil, io.ErrUnexpectedEOF
	})
	var calls atomic.Int64
	must(f.lambda(c, counting(&calls)).Invoke(t.Context(), event))(t)
	wantSame(t, "calls", calls.Load(), 1)
	wantSame(t, "pending messages", len(f.pending()), 0)
}

func TestInvocationFailsIfTheJobCannotStartOrSettle(t *testing.T) {
	t.Parallel()
	f, event := oneJob(t, client.SubscriptionConfig{}, time.Hour)
	var calls atomic.Int64
	if _, err := f.lambda(nil, counting(&calls)).Invoke(t.Context(), event); !errors.Is(err, client.ErrNoClient) {
		t.Errorf("without a client: %v", err)
	}
	for want, verb := range []string{"extend", "ack"} {
		c := f.clientVia(func(r *http.Request) (*http.Response, error) {
			if path.Base(r.URL.Path) != verb {
				return http.DefaultTransport.RoundTrip(r)
			}
			resp := htmlPage(http.StatusForbidden, "")
			resp.Header.Set("Content-Type", "application/json")
			resp.Body = io.NopCloser(strings.NewReader(`{"error":{"code":"forbidden","message":"no right to consume"}}`))
			return resp, nil
		})
		if _, err := f.lambda(c, counting(&calls)).Invoke(t.Context(), event); !errors.Is(err, client.ErrForbidden) {
			t.Errorf("refused %s: %v", verb, err)
		}
		wantSame(t, "calls", calls.Load(), int64(want))
	}
}

func TestJobIsReleasedAsByAConsumer(t *testing.T) {
	t.Parallel()
	broken := errors.New("broken")
	for name, test := range map[string]struct {
		config client.SubscriptionConfig
		result error
		want   []wire.ReleaseRequest
	}{
		"failure":     {result: broken, want: []wire.ReleaseRequest{{Reason: "broken"}}},
		"retry after": {result: client.RetryAfter(time.Minute, broken), want: []wire.ReleaseRequest{{Reason: "broken", Delay: new(60.0)}}},
		"four days":   {result: client.RetryAfter(96*time.Hour, broken), want: []wire.ReleaseRequest{{Reason: "broken", Delay: new(345600.0)}}},
		"postpone": {
			result: client.Postpone(time.Minute),
			want:   []wire.ReleaseRequest{{Reason: queue.ReasonPostponed, Delay: new(60.0), CountDelivery: new(false)}},
		},
		"stop":        {result: client.Stop(broken), want: []wire.ReleaseRequest{{Reason: "stop: broken", Delay: new(1.0), CountDelivery: new(false)}}},
		"dead letter": {result: client.DeadLetter(broken), want: []wire.ReleaseRequest{{Reason: "broken", DeadLetter: true}}},
		"no dead-letter topic": {
			client.SubscriptionConfig{DeadLetterTopic: new("")},
			client.DeadLetter(broken),
			[]wire.ReleaseRequest{{Reason: "broken", DeadLetter: true}, {Reason: "broken"}},
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f, event := oneJob(t, test.config, time.Hour)
			c, releases := f.recordReleases()
			var job client.JobReference
			must(f.lambda(c, func(_ context.Context, m *client.Received) error {
				job, _ = m.HandOff() // a failure overrides it
				return test.result
			}).Invoke(t.Context(), event))(t)
			for i := range test.want {
				test.want[i].Receipts = []string{job.Receipt}
			}
			wantSame(t, "releases", *releases, test.want)
			wantSame(t, "failure reported", f.reported(broken), name != "postpone")
		})
	}
}

func TestPanicOfAJobReachesItsDeadLetter(t *testing.T) {
	t.Parallel()
	f, event := oneJob(t, client.SubscriptionConfig{MaxDeliveries: new(1)}, time.Hour)
	must(f.lambda(f.c, func(context.Context, *client.Received) error { panic("no codec") }).Invoke(t.Context(), event))(t)
	headers := f.deadLetter().Headers()
	if !strings.Contains(headers[queue.HeaderDeadReason], "no codec") || !strings.Contains(headers[queue.HeaderDeadStackTrace], t.Name()) {
		t.Errorf("headers %v", headers)
	}
}

func TestJobFailsBeforeTheFunctionsDeadline_Slow(t *testing.T) {
	t.Parallel()
	for _, ignoresContext := range []bool{false, true} {
		f, event := oneJob(t, client.SubscriptionConfig{MaxDeliveries: new(1)}, time.Hour)
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		finish, finished := make(chan struct{}), make(chan error, 1)
		h := f.lambda(f.c, func(ctx context.Context, _ *client.Received) error {
			<-ctx.Done()
			if ignoresContext {
				<-finish
			}
			return nil
		})
		go func() {
			_, err := h.Invoke(ctx, event)
			finished <- err
		}()
		if reason, _ := f.deadLetter().Header(queue.HeaderDeadReason); !strings.Contains(reason, "the function's timeout") {
			t.Errorf("reason %q", reason)
		}
		close(finish)
		noError(t, wait.Receive(t, "the end of the invocation", finished))
		cancel()
	}
}

func TestInvocationOutlastsItsHandlerIfTheJobCannotBeReleased_Slow(t *testing.T) {
	t.Parallel()
	f, event := oneJob(t, client.SubscriptionConfig{}, time.Hour)
	c := f.clientVia(func(r *http.Request) (*http.Response, error) {
		if path.Base(r.URL.Path) == "release" {
			return htmlPage(http.StatusForbidden, ""), nil
		}
		return http.DefaultTransport.RoundTrip(r)
	})
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	defer cancel()
	var returned atomic.Bool
	_, err := f.lambda(c, func(context.Context, *client.Received) error {
		<-ctx.Done()
		time.Sleep(100 * time.Millisecond)
		returned.Store(true)
		return nil
	}).Invoke(ctx, event)
	if err == nil || !returned.Load() {
		t.Errorf("got the error %v; the handler has returned: %v", err, returned.Load())
	}
}

func TestExtendJobMovesTheEndOfTheHandler(t *testing.T) {
	t.Parallel()
	f, event := oneJob(t, client.SubscriptionConfig{}, time.Hour)
	must(f.lambda(f.c, func(ctx context.Context, m *client.Received) error {
		if err := m.ExtendJob(ctx, time.Second); err != nil {
			t.Error(err)
		}
		select {
		case <-ctx.Done():
		case <-wait.Context(t).Done():
		}
		if err := m.ExtendJob(t.Context(), time.Hour); !errors.Is(err, client.ErrClaimLost) || !errors.Is(context.Cause(ctx), client.ErrClaimLost) {
			t.Errorf("extension after the timeout: %v; cause: %v", err, context.Cause(ctx))
		}
		return nil
	}).Invoke(t.Context(), event))(t)
	wantSame(t, "pending messages after a late success", len(f.pending()), 1)
}

func TestHandedOffJobIsSettledByItsReference(t *testing.T) {
	t.Parallel()
	f, ctx := newTargetFixture(t, client.SubscriptionConfig{}), t.Context()
	next := f.queueEvents(time.Hour)
	handOff := func(wantAttempt uint32) (job client.JobReference) {
		var text []byte
		must(f.lambda(f.c, func(_ context.Context, m *client.Received) error {
			if m.Attempt != wantAttempt {
				t.Errorf("attempt %d, want %d", m.Attempt, wantAttempt)
			}
			job, err := m.HandOff()
			text, _ = json.Marshal(job)
			return err
		}).Invoke(ctx, next()))(t)
		noError(t, json.Unmarshal(text, &job))
		return job
	}
	f.send(client.Message{Body: []byte("a")})
	first := handOff(1)
	noError(t, f.c.ExtendJob(ctx, first, 2*time.Hour))
	noError(t, f.c.FailJob(ctx, first, client.ReleaseOptions{HasDelay: true}))
	second := handOff(2)
	if err := f.c.ExtendJob(ctx, first, time.Hour); !errors.Is(err, client.ErrClaimLost) {
		t.Errorf("extension of the earlier attempt: %v", err)
	}
	noError(t, f.c.DeadLetterJob(ctx, second, "no codec"))
	reason, _ := f.deadLetter().Header(queue.HeaderDeadReason)
	wantSame(t, "reason", reason, "no codec")

	f.send(client.Message{Body: []byte("b")})
	third := handOff(1)
	wantSame(t, "pending messages", len(f.pending()), 1)
	noError(t, f.c.AckJob(ctx, third))
	wantSame(t, "pending messages after the ack", len(f.pending()), 0)
	if err := f.c.AckJob(ctx, client.JobReference{Topic: "videos", Subscription: "encode"}); !queue.Is(err, queue.KindInvalid) {
		t.Errorf("without a receipt: %v", err)
	}
}

func TestJobNeverFetchesTheURLOfItsEvent(t *testing.T) {
	t.Parallel()
	f := newTargetFixture(t, client.SubscriptionConfig{})
	next := f.queueEvents(time.Hour)
	body := bytes.Repeat([]byte("frame "), queue.MaxInlineJobBytes/5)
	f.send(client.Message{Body: body})
	event := next()
	stale := bytes.ReplaceAll(event, []byte(f.url), []byte(f.url+"/stale"))
	if bytes.Equal(stale, event) {
		t.Fatal("the event has no URL")
	}
	c := f.clientVia(func(r *http.Request) (*http.Response, error) {
		if strings.HasPrefix(r.URL.Path, "/stale") {
			t.Error("fetched the URL of the event")
		}
		return http.DefaultTransport.RoundTrip(r)
	})
	var got []byte
	must(f.lambda(c, func(_ context.Context, m *client.Received) error {
		got = m.Body
		return nil
	}).Invoke(t.Context(), stale))(t)
	wantSame(t, "the body is equal", bytes.Equal(got, body), true)
}

func TestJobWithADamagedBodyIsReleased(t *testing.T) {
	t.Parallel()
	f := newTargetFixture(t, client.SubscriptionConfig{MaxDeliveries: new(1)})
	next := f.queueEvents(time.Hour)
	f.send(client.Message{Body: make([]byte, queue.MaxInlineJobBytes+1)})
	c := f.clientVia(func(r *http.Request) (*http.Response, error) {
		resp, err := http.DefaultTransport.RoundTrip(r)
		if err != nil {
			return nil, err
		}
		body, err := io.ReadAll(resp.Body)
		_ = resp.Body.Close()
		if bytes.Contains(body, []byte(`"reference"`)) {
			body = []byte(`{"results":[{"error":{"code":"` + queue.CodeCorrupt + `","message":"the body is missing"}}]}`)
		}
		resp.Body, resp.ContentLength = io.NopCloser(bytes.NewReader(body)), int64(len(body))
		return resp, err
	})
	var calls atomic.Int64
	must(f.lambda(c, counting(&calls)).Invoke(t.Context(), next()))(t)
	if reason, _ := f.deadLetter().Header(queue.HeaderDeadReason); !strings.Contains(reason, "the body is missing") || calls.Load() != 0 {
		t.Errorf("reason %q after %d calls", reason, calls.Load())
	}
}
