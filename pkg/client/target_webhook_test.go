package client_test

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

func signedRequest(t *testing.T, secret string, at time.Time, body []byte) *http.Request {
	mac := hmac.New(sha256.New, must(base64.StdEncoding.DecodeString(strings.TrimPrefix(secret, "whsec_")))(t))
	_, _ = fmt.Fprintf(mac, "msg_1.%d.%s", at.Unix(), body)
	r := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/", bytes.NewReader(body))
	r.Header.Set("Webhook-Id", "msg_1")
	r.Header.Set("Webhook-Timestamp", fmt.Sprint(at.Unix()))
	r.Header.Set("Webhook-Signature", "v1,b2xk v1,"+base64.StdEncoding.EncodeToString(mac.Sum(nil)))
	return r
}

func statusOf(h http.Handler, r *http.Request) int {
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	return w.Code
}

func postEvent(t *testing.T, h http.Handler, event []byte) int {
	return statusOf(h, signedRequest(t, webhookSecret, time.Now(), event))
}

func TestWebhookVerifiesRequests(t *testing.T) {
	t.Parallel()
	event, now := batchEvent("", "a"), time.Now()
	changed := func(change func(*http.Request)) *http.Request {
		r := signedRequest(t, webhookSecret, now, event)
		change(r)
		return r
	}
	for name, test := range map[string]struct {
		request *http.Request
		want    int
	}{
		"valid":        {signedRequest(t, webhookSecret, now.Add(-4*time.Minute), event), 200},
		"wrong secret": {signedRequest(t, otherSecret, now, event), 401},
		"old":          {signedRequest(t, webhookSecret, now.Add(-6*time.Minute), event), 401},
		"future":       {signedRequest(t, webhookSecret, now.Add(9*time.Minute), event), 401},
		"unsigned":     {changed(func(r *http.Request) { r.Header.Del("Webhook-Signature") }), 401},
		"other ID":     {changed(func(r *http.Request) { r.Header.Set("Webhook-Id", "msg_2") }), 401},
		"other body":   {changed(func(r *http.Request) { r.Body = signedRequest(t, webhookSecret, now, batchEvent("", "b")).Body }), 401},
		"GET":          {changed(func(r *http.Request) { r.Method = http.MethodGet }), 405},
		"too large":    {signedRequest(t, webhookSecret, now, make([]byte, 9<<20)), 413},
		"no event":     {signedRequest(t, webhookSecret, now, []byte("{}")), 400},
	} {
		var calls atomic.Int64
		o := client.WebhookOptions{Secrets: []string{webhookSecret + "\n"}, TargetOptions: client.TargetOptions{OnError: func(error) {}}}
		got := statusOf(must(client.NewWebhookHandler(nil, counting(&calls), o))(t), test.request)
		if got != test.want || (calls.Load() == 1) != (got == http.StatusOK) {
			t.Errorf("%s: status %d after %d calls, want %d", name, got, calls.Load(), test.want)
		}
	}
}

func TestWebhookRejectsInvalidOptions(t *testing.T) {
	t.Parallel()
	for name, o := range map[string]client.WebhookOptions{
		"no secret":      {},
		"empty secret":   {Secrets: []string{webhookSecret, ""}},
		"short secret":   {Secrets: []string{"whsec_c2hvcnQ="}},
		"negative limit": {Secrets: []string{webhookSecret}, MaxJobs: -1},
		"nil middleware": {Secrets: []string{webhookSecret}, TargetOptions: client.TargetOptions{Middleware: []client.Middleware{nil}}},
	} {
		if _, err := client.NewWebhookHandler(nil, counting(new(atomic.Int64)), o); !queue.Is(err, queue.KindInvalid) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestWebhookLimitsJobsAndWaitsForThem(t *testing.T) {
	t.Parallel()
	f := newTargetFixture(t, client.SubscriptionConfig{})
	next := f.queueEvents(time.Hour)
	f.send(client.Message{Body: []byte("a")}, client.Message{Body: []byte("b")})
	first, second := next(), next()
	finish := make(chan struct{})
	h := f.webhook(func(ctx context.Context, _ *client.Received) error {
		<-finish
		return ctx.Err()
	}, 1)
	request, cancel := context.WithCancel(t.Context())
	wantSame(t, "first job", statusOf(h, signedRequest(t, webhookSecret, time.Now(), first).WithContext(request)), http.StatusAccepted)
	cancel() // the job outlives its request
	wantSame(t, "job beyond the limit", postEvent(t, h, second), http.StatusTooManyRequests)

	// The first job has started before its response, and the refused one has not.
	var calls atomic.Int64
	other := f.webhook(counting(&calls), 1)
	wantSame(t, "duplicate", postEvent(t, other, first), http.StatusAccepted)
	wantSame(t, "second job", postEvent(t, other, second), http.StatusAccepted)
	noError(t, other.Shutdown(wait.Context(t)))
	wantSame(t, "calls", calls.Load(), 1)
	wantSame(t, "job after the shutdown", postEvent(t, other, second), http.StatusTooManyRequests)

	close(finish)
	noError(t, h.Shutdown(wait.Context(t)))
	wantSame(t, "pending messages", len(f.pending()), 0)
}

func TestWebhookReleasesStoppedJobsUncounted(t *testing.T) {
	t.Parallel()
	f := newTargetFixture(t, client.SubscriptionConfig{MaxDeliveries: new(1)})
	next := f.queueEvents(time.Hour)
	f.send(client.Message{Body: []byte("a")})
	h := f.webhook(untilCanceled(make(chan error, 1)), 0)
	wantSame(t, "status", postEvent(t, h, next()), http.StatusAccepted)
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if err := h.Shutdown(ended); !errors.Is(err, context.Canceled) {
		t.Errorf("shutdown: %v", err)
	}
	var calls atomic.Int64
	must(f.lambda(f.c, counting(&calls)).Invoke(t.Context(), next()))(t)
	wantSame(t, "calls after the only delivery was stopped", calls.Load(), 1)
}

func TestWebhookIsUnavailableWithoutTheServer(t *testing.T) {
	t.Parallel()
	f, event := oneJob(t, client.SubscriptionConfig{}, time.Hour)
	c := f.clientVia(func(*http.Request) (*http.Response, error) {
		return nil, &net.OpError{Op: "dial", Err: errors.New("connection refused")}
	})
	o := client.WebhookOptions{Secrets: []string{webhookSecret}, MaxJobs: 1, TargetOptions: f.options()}
	h := must(client.NewWebhookHandler(c, counting(new(atomic.Int64)), o))(t)
	for range 2 { // a failed start does not count towards MaxJobs
		wantSame(t, "status", postEvent(t, h, event), http.StatusServiceUnavailable)
	}
	wantSame(t, "reported", f.reported(client.ErrUnavailable), true)
}

func TestWebhookHasRoomWhenItsJobIsSettled(t *testing.T) {
	t.Parallel()
	f, event := oneJob(t, client.SubscriptionConfig{}, time.Hour)
	acking, proceed := make(chan struct{}, 1), make(chan struct{})
	c := f.clientVia(func(r *http.Request) (*http.Response, error) {
		if strings.HasSuffix(r.URL.Path, "/ack") {
			acking <- struct{}{}
			<-proceed
		}
		return http.DefaultTransport.RoundTrip(r)
	})
	h := must(client.NewWebhookHandler(c, counting(new(atomic.Int64)), client.WebhookOptions{Secrets: []string{webhookSecret}, MaxJobs: 1}))(t)
	wantSame(t, "first event", postEvent(t, h, event), http.StatusAccepted)
	wait.Receive(t, "the ack", acking)
	wantSame(t, "event during the ack", postEvent(t, h, event), http.StatusAccepted)
	close(proceed)
	noError(t, h.Shutdown(wait.Context(t)))
}

func TestWebhookRunsAJobAlone(t *testing.T) {
	t.Parallel()
	f := newTargetFixture(t, client.SubscriptionConfig{})
	next := f.queueEvents(time.Hour)
	f.send(client.Message{}, client.Message{}, client.Message{})
	first, alone, last := next(), bytes.Replace(next(), []byte(`"attributes":{`), []byte(`"attributes":{"SpillwayRunAlone":"true",`), 1), next()
	finish, unsettledAtStart := make(chan struct{}), make(chan int, 1)
	h := f.webhook(func(_ context.Context, m *client.Received) error {
		if m.RunAlone {
			unsettledAtStart <- len(f.pending())
		}
		<-finish
		return nil
	}, 0)
	for i, event := range [][]byte{first, alone, last} {
		if got, want := postEvent(t, h, event), []int{202, 202, 429}[i]; got != want {
			t.Errorf("job %d: got status %d, want %d", i, got, want)
		}
	}
	close(finish)
	if got := wait.Receive(t, "the job that runs alone", unsettledAtStart); got != 2 {
		t.Errorf("the job started with %d messages in flight, want itself and the refused one", got)
	}
	wait.For(t, "the refused job to be accepted", func() bool { return postEvent(t, h, last) == http.StatusAccepted })
	f.awaitSettled()
}

func TestWebhookGivesBackAMessageWhoseHandlerStillRuns(t *testing.T) {
	t.Parallel()
	var h *client.WebhookHandler
	respond := func(event []byte) string {
		w := httptest.NewRecorder()
		h.ServeHTTP(w, signedRequest(t, webhookSecret, time.Now(), event))
		return w.Body.String()
	}
	const success = `{"batchItemFailures":[]}`
	event, calls := batchEvent("", "a"), 0
	h = must(client.NewWebhookHandler(nil, func(context.Context, *client.Received) error {
		calls++
		if calls == 1 {
			wantSame(t, "redelivery", respond(event), failuresOf(`{"itemIdentifier":"a","delay":3,"countDelivery":false}`, "a"))
			wantSame(t, "other subscription", respond(bytes.Replace(event, []byte("encode"), []byte("index"), 1)), success)
			wantSame(t, "other topic", respond(bytes.Replace(event, []byte("videos"), []byte("films"), 1)), success)
		}
		return nil
	}, client.WebhookOptions{Secrets: []string{webhookSecret}, TargetOptions: client.TargetOptions{OnError: func(error) {}}}))(t)
	wantSame(t, "first delivery", respond(event), success)
	wantSame(t, "delivery after the handler has returned", respond(event), success)
	wantSame(t, "calls", calls, 4)
}

func TestWebhookGivesBackAJobWhoseHandlerStillRuns(t *testing.T) {
	t.Parallel()
	f := newTargetFixture(t, client.SubscriptionConfig{MaxDeliveries: new(2)})
	next := f.queueEvents(time.Hour)
	f.send(client.Message{Body: []byte("a")})
	c, releases := f.recordReleases()
	jobs, finish := make(chan client.JobReference, 2), make(chan struct{})
	h := must(client.NewWebhookHandler(c, func(_ context.Context, m *client.Received) error {
		job, err := m.HandOff()
		jobs <- job
		<-finish
		return err
	}, client.WebhookOptions{Secrets: []string{webhookSecret}, TargetOptions: f.options()}))(t)
	wantSame(t, "first delivery", postEvent(t, h, next()), http.StatusAccepted)
	noError(t, f.c.FailJob(t.Context(), wait.Receive(t, "the handler", jobs), client.ReleaseOptions{HasDelay: true}))
	wantSame(t, "redelivery", postEvent(t, h, next()), http.StatusAccepted)
	wait.For(t, "the redelivery to be reported or started", func() bool {
		f.mu.Lock()
		defer f.mu.Unlock()
		return len(f.errors)+len(jobs) > 0
	})
	close(finish)
	noError(t, h.Shutdown(wait.Context(t)))
	if len(jobs) != 0 || len(*releases) != 1 {
		t.Fatalf("got %d further calls and %d releases", len(jobs), len(*releases))
	}
	got := (*releases)[0]
	wantSame(t, "release", got, wire.ReleaseRequest{Receipts: got.Receipts, Delay: new(3.0), CountDelivery: new(false)})
	if reported, ok := errors.AsType[*client.MessageError](f.errors[0]); !ok || reported.DeadLettered {
		t.Errorf("reported %#v for the last attempt", f.errors[0])
	}
}
