package client_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

func TestWebhookThatIsKilledWhileItStopsCostsNoAttempt(t *testing.T) {
	t.Parallel()
	f := newTargetFixture(t, client.SubscriptionConfig{MaxDeliveries: new(1)})
	var killed atomic.Bool
	c := f.clientVia(func(r *http.Request) (*http.Response, error) {
		if killed.Load() {
			return nil, errors.New("killed")
		}
		body := must(io.ReadAll(r.Body))(t)
		r.Body = io.NopCloser(bytes.NewReader(body))
		defer killed.Store(bytes.Contains(body, []byte(`"count_delivery":false`)))
		return http.DefaultTransport.RoundTrip(r)
	})
	jobs, finish := make(chan client.JobReference, 1), make(chan struct{})
	h := must(client.NewWebhookHandler(c, func(_ context.Context, m *client.Received) error {
		jobs <- client.JobReference{Topic: m.Topic, Subscription: m.Subscription, Receipt: m.Receipt.String()}
		<-finish
		return nil
	}, client.WebhookOptions{Secrets: []string{webhookSecret}, TargetOptions: f.options()}))(t)
	f.trigger(asyncMode(time.Hour), h)
	f.send(client.Message{Body: []byte("job")})
	job := wait.Receive(t, "the job", jobs)
	stopped := make(chan error)
	go func() { stopped <- h.Shutdown(t.Context()) }()
	wait.For(t, "the excuse", killed.Load)

	attempts := make(chan uint32, 1)
	f.trigger(asyncMode(time.Hour), f.webhook(func(_ context.Context, m *client.Received) error {
		attempts <- m.Attempt
		return nil
	}, 0))
	noError(t, f.c.ExtendJob(t.Context(), job, time.Second)) // instead of waiting for the hour
	if got := wait.Receive(t, "the next delivery", attempts); got != 1 {
		t.Errorf("got attempt %d, want 1", got)
	}
	killed.Store(false)
	close(finish)
	noError(t, wait.Receive(t, "the stop", stopped))
}

func TestFailureInAStoppingWebhookCostsNoAttempt(t *testing.T) {
	t.Parallel()
	eachMode(t, func(t *testing.T, config client.TriggerConfig) {
		f := newTargetFixture(t, client.SubscriptionConfig{MaxDeliveries: new(1)})
		attempts := make(chan uint32, 100)
		stopping := f.webhook(func(_ context.Context, m *client.Received) error {
			attempts <- m.Attempt
			<-m.Stopping()
			return errors.New("child killed")
		}, 0)
		var current atomic.Pointer[client.WebhookHandler]
		current.Store(stopping)
		f.trigger(config, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { current.Load().ServeHTTP(w, r) }))
		f.send(client.Message{})
		wait.Receive(t, "the job", attempts)
		current.Store(f.webhook(func(_ context.Context, m *client.Received) error {
			attempts <- m.Attempt
			return nil
		}, 0))
		noError(t, stopping.Shutdown(t.Context()))
		wantSame(t, "the next attempt", wait.Receive(t, "the next delivery", attempts), 1)
		f.awaitSettled()
	})
}

func TestKeyMovesOnWhenItsHungMessageIsDeadLettered(t *testing.T) {
	t.Parallel()
	f := newTargetFixture(t, client.SubscriptionConfig{Ordering: new(client.OrderingKey), VisibilityTimeout: client.Seconds(4 * time.Second)})
	key := []byte("é")
	sent := f.send(client.Message{Key: key, Body: []byte("first")}, client.Message{Key: key, Body: []byte("hangs")}, client.Message{Key: key, Body: []byte("next")})
	started, finish := make(chan string, 100), make(chan struct{})
	defer close(finish)
	f.consume(func(_ context.Context, m *client.Received) error {
		started <- m.KeyText() + " " + string(m.Body)
		if string(m.Body) == "hangs" {
			<-finish
		}
		return nil
	})
	for wait.Receive(t, "the hung message", started) != "é hangs" {
		continue
	}
	wait.For(t, "the ack of the earlier message", func() bool { return f.pending()[0].ID == sent[1].ID.String() })
	must(f.c.ChangePending(t.Context(), "videos", f.subscription, client.PendingRequest{Action: wire.ActionDeadLetter, IDs: []string{sent[1].ID.String()}}))(t)
	wantSame(t, "next call", wait.Receive(t, "the next message", started), "é next")
}

func TestJobThatIgnoresItsTimeoutIsReported_Slow(t *testing.T) {
	t.Parallel()
	f := newTargetFixture(t, client.SubscriptionConfig{})
	finish := make(chan struct{})
	defer close(finish)
	o := client.WebhookOptions{Secrets: []string{webhookSecret}, TargetOptions: f.options()}
	o.HandlerTimeout = time.Millisecond
	h := must(client.NewWebhookHandler(f.c, func(context.Context, *client.Received) error {
		<-finish
		return nil
	}, o))(t)
	t.Cleanup(func() { _ = h.Shutdown(t.Context()) })
	f.trigger(asyncMode(time.Hour), h)
	f.send(client.Message{})
	wait.For(t, "the report", func() bool {
		return slices.ContainsFunc(f.pending(), func(m *client.PendingMessage) bool { return m.Overdue })
	})
}

func TestPriorityConsumerGetsLastAttemptsOnlyForFreeSlots(t *testing.T) {
	t.Parallel()
	f := newTargetFixture(t, client.SubscriptionConfig{MaxDeliveries: new(1)})
	f.send(make([]client.Message, 6)...)
	var claims atomic.Int32
	c := f.clientVia(func(r *http.Request) (*http.Response, error) {
		if r.Header.Get("Spillway-Free-Slots") != "" {
			claims.Add(1)
		}
		return http.DefaultTransport.RoundTrip(r)
	})
	sources := []client.Source{{Topic: "videos", Subscription: f.subscription}, {Topic: "dead", Subscription: "inspect"}}
	consumer := must(client.NewPriorityConsumer(c, sources, client.ConsumerOptions{Parallelism: 1, Limit: 6}))(t)
	noError(t, consumer.Run(t.Context(), func(ctx context.Context, m *client.Received) error {
		for _, pending := range f.pending() {
			if pending.ID > m.ID.String() {
				t.Errorf("%s is claimed while %s has the only slot", pending.ID, m.ID)
			}
		}
		return ctx.Err()
	}))
	if n := claims.Load(); n > 15 {
		t.Errorf("got %d claims for 6 messages, want at most two for each, and those of the other source", n)
	}
}
