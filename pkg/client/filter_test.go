package client_test

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/pkg/spillwaytest"
)

// A response that is empty only because the filter has more messages to skip does not end a run.
func TestConsumerContinuesWhileFilterSkips(t *testing.T) {
	c, ctx := spillwaytest.Start(t, "orders").Client, t.Context()
	check := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	filter, err := queue.ParseFilter([]string{"kind=new"})
	check(nil, err)
	others := slices.Repeat([]client.Message{{Key: []byte("k"), Body: []byte("x")}}, 10_000)
	for range 14 {
		check(c.Produce(ctx, "orders", others, client.Guard{}))
	}
	check(c.Produce(ctx, "orders", []client.Message{{Key: []byte("k"), Body: []byte("x"), Headers: map[string]string{"kind": "new"}}}, client.Guard{}))
	check(c.CreateSubscription(ctx, "orders", "new", client.SubscriptionConfig{Filter: &filter}))
	var handled atomic.Int64
	consumer, err := client.NewConsumer(c, "orders", "new", client.ConsumerOptions{StopWhenEmpty: true, Wait: -1})
	check(nil, err)
	check(nil, consumer.Run(ctx, func(context.Context, *client.Received) error {
		handled.Add(1)
		return nil
	}))
	if n := handled.Load(); n != 1 {
		t.Errorf("%d messages were handled, want 1", n)
	}
}
