package client

import (
	"context"
	"iter"
	"net/http"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The API types of subscriptions.
type (
	// SubscriptionConfig holds the settings of a subscription. Nil fields are unset.
	SubscriptionConfig = wire.SubscriptionConfig
	// Filter selects messages by their headers. queue.ParseFilter builds one from terms such as kind=new.
	Filter = queue.Filter
	// RateLimit allows a number of deliveries in each period. In an update, an empty value removes the limit.
	RateLimit = wire.RateLimit
	// Subscription is the status of a subscription.
	Subscription = wire.Subscription
	// Position is a place in a topic: one of the words Earliest and Latest, a time, a cut, a message or an offset.
	Position = wire.Position
)

// The values of SubscriptionConfig.Ordering, which is fixed when the subscription is created.
const (
	// OrderingNone delivers messages in approximately the order in which they were produced.
	OrderingNone = wire.OrderingNone
	// OrderingKey delivers the messages of each key sequentially, in the order in which they were produced.
	OrderingKey = wire.OrderingKey
)

// The values of Position.Word.
const (
	// Earliest is before the oldest message.
	Earliest = wire.Earliest
	// Latest is after the newest message.
	Latest = wire.Latest
)

// CreateSubscription creates a subscription. Nil fields of config take their defaults. If the subscription exists,
// CreateSubscription returns it unchanged, or fails with ErrSubscriptionExists if it differs in a field that config sets.
// Ordering and Filter are compared even if they are nil.
func (c *Client) CreateSubscription(ctx context.Context, topic, name string, config SubscriptionConfig) (*Subscription, error) {
	out := new(Subscription)
	return out, c.onSubscription(ctx, topic, name, &request{
		op: "create subscription", method: http.MethodPut, in: &config, out: out,
	})
}

// UpdateSubscription changes the fields that config sets.
func (c *Client) UpdateSubscription(ctx context.Context, topic, name string, config SubscriptionConfig) (*Subscription, error) {
	out := new(Subscription)
	return out, c.onSubscription(ctx, topic, name, &request{
		op: "update subscription", method: http.MethodPatch, in: &config, out: out,
	})
}

// GetSubscription returns a subscription's status, including message counts.
func (c *Client) GetSubscription(ctx context.Context, topic, name string) (*Subscription, error) {
	out := new(Subscription)
	return out, c.onSubscription(ctx, topic, name, &request{
		op: "get subscription", method: http.MethodGet, out: out,
	})
}

// GetSubscriptionSettings is like GetSubscription, but does not count messages, so it is cheap for any backlog. Status is nil.
func (c *Client) GetSubscriptionSettings(ctx context.Context, topic, name string) (*Subscription, error) {
	out, _, err := c.readSettings(ctx, topic, name)
	return out, err
}

// readSettings is GetSubscriptionSettings, and also reports whether the subscription or its topic is paused.
func (c *Client) readSettings(ctx context.Context, topic, name string) (out *Subscription, paused bool, err error) {
	out = new(Subscription)
	r := &request{op: "get subscription", method: http.MethodGet, accept: wire.MediaTypeSettings, out: out}
	r.read = func(resp *http.Response) error {
		paused = resp.Header.Get(wire.HeaderPaused) == "true"
		return decodeResponse(ctx, r, resp)
	}
	err = c.onSubscription(ctx, topic, name, r)
	return out, paused, err
}

// DeleteSubscription deletes a subscription and its position. If a retry after a lost response finds no subscription,
// DeleteSubscription assumes that the earlier attempt deleted it and returns nil.
func (c *Client) DeleteSubscription(ctx context.Context, topic, name string) error {
	return c.onSubscription(ctx, topic, name, &request{op: "delete subscription", method: http.MethodDelete})
}

// ListSubscriptions iterates over a topic's subscriptions, sorted by name.
func (c *Client) ListSubscriptions(ctx context.Context, topic string) iter.Seq2[*Subscription, error] {
	return topicPages(ctx, c, topic, &request{op: "list subscriptions", path: topicPath(topic, "subscriptions")},
		func(page *wire.SubscriptionList) ([]Subscription, string) { return page.Subscriptions, page.NextCursor })
}

// Seek moves a subscription back, to read messages again, or to Latest, to skip them all. Any other position fails with
// ErrUnfinishedMessages if unfinished messages lie before it. Messages in flight keep their claims.
//
// With Latest, or a time that may not have passed yet, a lost response is ErrOutcomeUnknown: a retry would also skip messages
// produced in the meantime.
func (c *Client) Seek(ctx context.Context, topic, name string, to Position) error {
	return c.seek(ctx, topic, name, &wire.SeekRequest{To: &to})
}

// SeekSkippingUnfinished is like Seek, but gives up the unfinished messages before the position.
func (c *Client) SeekSkippingUnfinished(ctx context.Context, topic, name string, to Position) error {
	return c.seek(ctx, topic, name, &wire.SeekRequest{To: &to, SkipUnfinished: true})
}

func (c *Client) seek(ctx context.Context, topic, name string, in *wire.SeekRequest) error {
	return c.changeSubscription(ctx, topic, name, &request{op: "seek", method: http.MethodPost, in: in, idempotent: c.isFixed(*in.To)}, "seek")
}

// changeSubscription is change for an action of a subscription.
func (c *Client) changeSubscription(ctx context.Context, topic, name string, r *request, action string) error {
	if err := queue.ValidateSubscriptionName("subscription", name); err != nil {
		return err
	}
	r.path = topicPath(topic, "subscriptions", name, action)
	return c.change(ctx, topic, r)
}

// onSubscription sends an idempotent request to a subscription, or to a resource below it.
func (c *Client) onSubscription(ctx context.Context, topic, name string, r *request, below ...string) error {
	if err := queue.ValidateSubscriptionName("subscription", name); err != nil {
		return err
	}
	r.path = topicPath(topic, append([]string{"subscriptions", name}, below...)...)
	return c.onTopic(ctx, topic, r)
}
