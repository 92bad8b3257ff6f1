package client_test

import (
	"cmp"
	"context"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/spillwaytest"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

const (
	webhookSecret = "whsec_MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY="
	otherSecret   = "whsec_ZmVkY2JhOTg3NjU0MzIxMGZlZGNiYTk4NzY1NDMyMTA="
)

// targetFixture is a server with the topic "videos", one subscription, and the dead-letter topic "dead".
type targetFixture struct {
	t            *testing.T
	c            *client.Client
	url          string
	subscription string

	mu     sync.Mutex // guards errors
	errors []error
}

func newTargetFixture(t *testing.T, config client.SubscriptionConfig) *targetFixture {
	t.Helper()
	s := spillwaytest.StartInTestMode(t, "videos", "dead/inspect")
	if config.DeadLetterTopic == nil {
		config.DeadLetterTopic, config.MaxDeliveries = new("dead"), cmp.Or(config.MaxDeliveries, new(10))
	}
	must(s.Client.CreateSubscription(t.Context(), "videos", "encode", config))(t)
	return &targetFixture{t: t, c: s.Client, url: s.URL, subscription: "encode"}
}

func asyncMode(jobTimeout time.Duration) client.TriggerConfig {
	return client.TriggerConfig{Mode: client.TriggerAsync, JobTimeout: jobTimeout.Seconds()}
}

func (f *targetFixture) options() client.TargetOptions {
	return client.TargetOptions{OnError: func(err error) {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.errors = append(f.errors, err)
	}}
}

func (f *targetFixture) reported(target error) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.ContainsFunc(f.errors, func(err error) bool { return errors.Is(err, target) })
}

// clientVia returns a client whose requests pass through a transport.
func (f *targetFixture) clientVia(transport transportFunc) *client.Client {
	return must(client.New(f.url, client.Options{
		HTTPClient: &http.Client{Transport: transport}, Retry: client.RetryPolicy{Attempts: 2, MinDelay: time.Millisecond, MaxDelay: time.Millisecond},
		Logger: slog.New(slog.DiscardHandler),
	}))(f.t)
}

func (f *targetFixture) lambda(c *client.Client, handler client.Handler) *client.LambdaHandler {
	return must(client.NewLambdaHandler(c, handler, f.options()))(f.t)
}

func (f *targetFixture) webhook(handler client.Handler, maxJobs int) *client.WebhookHandler {
	o := client.WebhookOptions{Secrets: []string{otherSecret, webhookSecret}, MaxJobs: maxJobs, TargetOptions: f.options()}
	h := must(client.NewWebhookHandler(f.c, handler, o))(f.t)
	f.t.Cleanup(func() { _ = h.Shutdown(f.t.Context()) })
	return h
}

// trigger makes the subscription post to a handler.
func (f *targetFixture) trigger(config client.TriggerConfig, h http.Handler) {
	server := httptest.NewServer(h)
	f.t.Cleanup(server.Close)
	config.Webhook = &client.Webhook{URL: server.URL, Secret: webhookSecret}
	must(f.c.SetTrigger(f.t.Context(), "videos", f.subscription, config))(f.t)
}

// queueEvents accepts the events of an asynchronous trigger as Lambda does, and leaves it to the test to deliver them.
func (f *targetFixture) queueEvents(jobTimeout time.Duration) (next func() []byte) {
	events := make(chan []byte, 100)
	f.trigger(asyncMode(jobTimeout), http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if event, err := io.ReadAll(r.Body); err == nil {
			events <- event
			w.WriteHeader(http.StatusAccepted)
		}
	}))
	return func() []byte { return wait.Receive(f.t, "an event", events) }
}

func (f *targetFixture) send(messages ...client.Message) (results []client.Result) {
	f.t.Helper()
	p := must(client.NewProducer(f.c, "videos", client.ProducerOptions{}))(f.t)
	for _, m := range messages {
		results = append(results, must(p.SendSync(f.t.Context(), m))(f.t))
	}
	noError(f.t, p.Close(f.t.Context()))
	return results
}

func (f *targetFixture) pending() []*client.PendingMessage {
	return entriesOf(f.t, f.c.ListPending(f.t.Context(), "videos", f.subscription, ""))
}

func (f *targetFixture) awaitSettled() {
	f.t.Helper()
	wait.For(f.t, "an empty subscription", func() bool {
		s := must(f.c.GetSubscription(f.t.Context(), "videos", f.subscription))(f.t)
		return s.Status.Ready == 0 && len(f.pending()) == 0
	})
}

func (f *targetFixture) deadLetter() *client.Received {
	f.t.Helper()
	var got []*client.Received
	wait.For(f.t, "a dead letter", func() bool {
		got = must(f.c.Claim(f.t.Context(), "dead", "inspect", client.ClaimOptions{Wait: time.Second}))(f.t)
		return len(got) > 0
	})
	return got[0]
}

// untilCanceled is a handler that waits for the end of its context, and sends the cause.
func untilCanceled(causes chan<- error) client.Handler {
	return func(ctx context.Context, _ *client.Received) error {
		<-ctx.Done()
		causes <- context.Cause(ctx)
		return ctx.Err()
	}
}
