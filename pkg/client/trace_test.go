package client

import (
	"context"
	"errors"
	"maps"
	"strconv"
	"testing"

	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// Without a Tracer, a message that is sent with a handler's context continues the trace of the handled message.
func TestSendInheritsHandledTrace(t *testing.T) {
	const parent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
	inherited := map[string]string{headerTraceParent: parent, headerTraceState: "a=1"}
	own, full := map[string]string{headerTraceParent: "own"}, map[string]string{}
	for i := range queue.MaxHeaders {
		full["h"+strconv.Itoa(i)] = ""
	}
	produce := func(guard Guard) func(context.Context, *Client, Message) error {
		return func(ctx context.Context, c *Client, m Message) error {
			_, err := c.Produce(ctx, "orders", []Message{m}, guard)
			return err
		}
	}
	send := func(o ProducerOptions) func(context.Context, *Client, Message) error {
		return func(ctx context.Context, c *Client, m Message) error {
			p, err := NewProducer(c, "orders", o)
			if err != nil {
				return err
			}
			_, err = p.Send(ctx, m)
			return errors.Join(err, p.Close(ctx))
		}
	}
	for name, row := range map[string]struct {
		send          func(context.Context, *Client, Message) error
		headers, want map[string]string
	}{
		"Produce":         {produce(Guard{}), nil, inherited},
		"Producer":        {send(ProducerOptions{}), map[string]string{}, inherited},
		"own traceparent": {send(ProducerOptions{}), own, own},
		"no room":         {send(ProducerOptions{}), full, full},
		"guard":           {produce(Guard{IdempotencyKey: "k"}), nil, nil},
		"producer ID":     {send(ProducerOptions{ID: "p", Ordered: true}), nil, nil},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				s := newFake(t)
				c, before := s.client(Options{}), maps.Clone(row.headers)
				if err := produce(Guard{})(t.Context(), c, Message{Headers: inherited}); err != nil {
					t.Fatal(err)
				}
				r := consume(t, s, ConsumerOptions{Limit: 1}, func(ctx context.Context, _ *Received) error {
					return row.send(ctx, c, Message{Headers: row.headers})
				})
				if err := <-r.done; err != nil || len(s.log) != 2 {
					t.Fatalf("Run returned %v with errors %v", err, r.errors())
				}
				if got := s.log[1].Headers.Map(); !maps.Equal(got, row.want) {
					t.Errorf("got headers %v, want %v", got, row.want)
				}
				if !maps.Equal(row.headers, before) {
					t.Errorf("the caller's map was changed to %v", row.headers)
				}
			})
		})
	}
}
