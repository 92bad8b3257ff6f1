package client

import (
	"context"
	"iter"
	"maps"
	"net/http"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The API types of triggers.
type (
	// TriggerConfig defines a trigger's target and how it is invoked.
	TriggerConfig = wire.TriggerConfig
	// Webhook is a URL that messages are posted to.
	Webhook = wire.Webhook
	// Forward is a topic that messages are appended to, exactly once and in the order of each key.
	Forward = wire.Forward
	// Trigger is the status of a trigger.
	Trigger = wire.Trigger
	// TriggerHealth summarizes the invocations of a trigger's target.
	TriggerHealth = wire.TriggerHealth
	// TriggerJobs counts the jobs of an asynchronous trigger.
	TriggerJobs = wire.TriggerJobs
)

// The modes of a trigger.
const (
	TriggerSync  = queue.TriggerSync
	TriggerAsync = queue.TriggerAsync
)

// HeaderHops is the name of the header, and of the attribute in a trigger's event, that holds the hop count. The count
// bounds loops of triggers.
const HeaderHops = queue.HeaderHops

// WithHops returns a copy of m with the hop count of the record that a handler derived it from. If hops is nil, m is
// returned unchanged. With an SQSMessage of aws-lambda-go:
//
//	m = m.WithHops(record.MessageAttributes[client.HeaderHops].StringValue)
func (m Message) WithHops(hops *string) Message {
	if hops != nil {
		headers := make(map[string]string, len(m.Headers)+1)
		maps.Copy(headers, m.Headers)
		headers[HeaderHops], m.Headers = *hops, headers
	}
	return m
}

// SetTrigger makes the server deliver a subscription's messages to a target. It replaces any existing trigger of the
// subscription. Replacing an asynchronous one needs a Mode.
func (c *Client) SetTrigger(ctx context.Context, topic, subscription string, config TriggerConfig) (*Trigger, error) {
	out := new(Trigger)
	return out, c.onSubscription(ctx, topic, subscription, &request{op: "set trigger", method: http.MethodPut, in: &config, out: out}, "trigger")
}

// GetTrigger returns a subscription's trigger with its health, or ErrTriggerNotFound.
func (c *Client) GetTrigger(ctx context.Context, topic, subscription string) (*Trigger, error) {
	out := new(Trigger)
	return out, c.onSubscription(ctx, topic, subscription, &request{op: "get trigger", method: http.MethodGet, out: out}, "trigger")
}

// DeleteTrigger removes a trigger. The subscription keeps its messages.
func (c *Client) DeleteTrigger(ctx context.Context, topic, subscription string) error {
	return c.onSubscription(ctx, topic, subscription, &request{op: "delete trigger", method: http.MethodDelete}, "trigger")
}

// ListTriggers iterates over a topic's triggers, sorted by subscription.
func (c *Client) ListTriggers(ctx context.Context, topic string) iter.Seq2[*Trigger, error] {
	return topicPages(ctx, c, topic, &request{op: "list triggers", path: topicPath(topic, "triggers")},
		func(page *wire.TriggerList) ([]Trigger, string) { return page.Triggers, page.NextCursor })
}
