package client_test

import (
	"bytes"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/spillwaytest"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

var delaysAllowed = client.TopicConfig{Delays: new(client.DelaysAllowed)}

func TestDeliverAtDoesNotDriftWithRetries(t *testing.T) {
	t.Parallel()
	sys := testsys.New(teststore.New(t, teststore.Options{}), system.Deps{})
	api := rest.New(sys.Process.System, rest.Deps{})
	var sends atomic.Int64
	c, ctx := clientOfHandler(t, func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost && strings.HasSuffix(r.URL.Path, "/messages") && sends.Add(1)%2 == 1 {
			api.ServeHTTP(httptest.NewRecorder(), r)
			sys.Advance(time.Minute) // the message is overdue at the retry
			w.WriteHeader(http.StatusBadGateway)
			return
		}
		api.ServeHTTP(w, r)
	}), t.Context()
	topic(t, c, "later", delaysAllowed)
	p, err := client.NewProducer(c, "later", client.ProducerOptions{Lanes: 1})
	sys.Must(err)
	for range 3 { // the first request has a key, and the others a sequence
		due := sys.Millis().Add(time.Second).Time()
		if got, err := p.SendSync(ctx, client.Message{DeliverAt: due}); err != nil || !got.Visible.Equal(due) {
			t.Errorf("got %+v, %v; want a message that is visible at %v", got, err, due)
		}
	}
	sys.Must(p.Close(ctx))
}

func TestEveryCallPassesDeliverAtOn(t *testing.T) {
	t.Parallel()
	c, ctx := spillwaytest.Start(t).Client, t.Context()
	topic(t, c, "later", delaysAllowed)
	first, err := c.Produce(ctx, "later", []client.Message{{}}, client.Guard{})
	if err != nil {
		t.Fatal(err)
	}
	due := first[0].Created.Add(10 * time.Minute)
	wantDue := func(what string, visible time.Time, err error) {
		t.Helper()
		if err != nil || !visible.Equal(due) {
			t.Fatalf("%s: visible at %v, %v; want %v", what, visible, err, due)
		}
	}

	results, err := c.Produce(ctx, "later", []client.Message{
		{Headers: map[string]string{"": "invalid"}}, {DeliverAt: due}, {DeliverAt: due, Delay: new(time.Second)}, {},
	}, client.Guard{IdempotencyKey: "k"})
	if err != nil || results[0].Err == nil || results[2].Err == nil || results[3].ID.Segment == "" {
		t.Fatalf("got %+v, %v; want only the first and the third message to fail", results, err)
	}
	wantDue("Produce", results[1].Visible, results[1].Err)

	for name, o := range map[string]client.ProducerOptions{
		"inline": {}, "large": {ReferenceAbove: 10}, "ordered and large": {Ordered: true, ReferenceAbove: 10}, "by reference": {ByReference: true},
	} {
		o.Linger = time.Hour // so that timed and other messages wait together
		p, err := client.NewProducer(c, "later", o)
		if err != nil {
			t.Fatal(err)
		}
		m := client.Message{Key: []byte("k"), Body: bytes.Repeat([]byte{0xff}, 100)}
		plain, plainErr := p.Send(ctx, m)
		m.DeliverAt = due
		timed, timedErr := p.Send(ctx, m)
		if err := errors.Join(plainErr, timedErr, p.Close(ctx)); err != nil {
			t.Fatal(err)
		}
		if got, _ := plain.Result(); got.ID.Segment == "" {
			t.Errorf("%s: the message without a time got %+v", name, got)
		}
		got, _ := timed.Result()
		wantDue(name, got.Visible, got.Err)
		if stored, err := c.GetDelayed(ctx, "later", got.Delayed.String()); err != nil || stored.Size != 100 {
			t.Errorf("%s: stored %+v, %v; want a body of 100 bytes", name, stored, err)
		}
	}

	replaced, err := c.ReplaceNamed(ctx, "later", "n", client.Message{DeliverAt: due})
	wantDue("ReplaceNamed", replaced.Visible, err)
	due = due.Add(time.Minute)
	edited, err := c.EditDelayed(ctx, "later", replaced.Delayed.String(), client.DelayedEdit{DeliverAt: due})
	if err != nil {
		t.Fatal(err)
	}
	wantDue("EditDelayed", edited.Visible, nil)
}

func TestProducerKeepsTimedRequestsWithinTheLimits(t *testing.T) {
	t.Parallel()
	sys := testsys.New(teststore.New(t, teststore.Options{}), system.Deps{})
	api := rest.New(sys.Process.System, rest.Deps{})
	const clientLimit, proxyLimit = 20_000, 5000
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.ContentLength > proxyLimit {
			w.WriteHeader(http.StatusRequestEntityTooLarge)
			return
		}
		api.ServeHTTP(w, r)
	}))
	defer server.Close()
	c, err := client.New(server.URL, client.Options{MaxRequestBytes: clientLimit})
	sys.Must(err)
	defer c.Close()
	topic(t, c, "later", delaysAllowed)
	p, err := client.NewProducer(c, "later", client.ProducerOptions{Ordered: true, Linger: time.Hour})
	sys.Must(err)
	for range 40 {
		sys.Must(p.Send(t.Context(), client.Message{Body: make([]byte, 1000), DeliverAt: sys.Millis().Add(time.Minute).Time()}))
	}
	sys.Must(p.Close(t.Context()))
	if n, _, err := sys.Delay.Count(t.Context(), "later", 100); err != nil || n != 40 {
		t.Errorf("%d messages are waiting, %v; want 40", n, err)
	}
}
