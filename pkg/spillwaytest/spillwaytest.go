// Package spillwaytest starts a Spillway server inside a Go test:
//
//	s := spillwaytest.Start(t, "orders/billing")
//
// It is the server of "spillway serve", on a temporary folder and a free loopback port. Servers share nothing, so tests
// can run in parallel. The server is stopped and its folder removed when the test ends.
//
// StartInTestMode starts the server of "spillway serve --test-mode" instead, which suits tests of SQS and SNS clients.
//
// The server has no tokens, no TLS and no simulated clock. For more options, use package local.
package spillwaytest

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/local"
)

// Server is a running server.
type Server struct {
	// URL is the endpoint of the HTTP and SQS APIs, such as "http://127.0.0.1:41234".
	URL string
	// Client is connected to the server.
	Client *client.Client
}

// closeTimeout bounds the wait for requests that a test has left in progress.
const closeTimeout = 30 * time.Second

// Start starts a server, or fails the test. Each argument, "topic" or "topic/subscription", is created with default
// settings.
func Start(t testing.TB, create ...string) *Server {
	t.Helper()
	return start(t, local.Options{SQSNoCooldown: true}, create)
}

// StartInTestMode is like Start, with local.Options.TestMode. The data is in memory, subscribers may have loopback addresses,
// and SNS's Publish returns after its messages are in the subscribed queues. The same sequential requests give the same order
// of messages. Lambda functions are refused; to invoke them at an emulator, use package local.
func StartInTestMode(t testing.TB, create ...string) *Server {
	t.Helper()
	return start(t, local.Options{TestMode: true}, create)
}

func start(t testing.TB, o local.Options, create []string) *Server {
	t.Helper()
	o.Dir, o.Listen = t.TempDir(), "127.0.0.1:0"
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatalf("spillwaytest: %v", err)
		}
	}
	running, err := local.Start(t.Context(), o)
	must(err)
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
		defer cancel()
		must(running.Close(ctx))
	})
	c, err := client.New(running.URL(), client.Options{})
	must(err)
	t.Cleanup(c.Close)
	for _, name := range create {
		topic, subscription, both := strings.Cut(name, "/")
		if _, err = c.CreateTopic(t.Context(), topic, client.TopicConfig{}); err == nil && both {
			_, err = c.CreateSubscription(t.Context(), topic, subscription, client.SubscriptionConfig{})
		}
		must(err)
	}
	return &Server{URL: running.URL(), Client: c}
}
