package client_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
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
	jobs, finish := make(chan client.Job, 1), make(chan struct{})
	h := must(client.NewWebhookHandler(c, func(_ context.Context, m *client.Received) error {
		jobs <- client.Job{Topic: m.Topic, Subscription: m.Subscription, Receipt: m.Receipt.String()}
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
