package client

import (
	"context"
	"net/http"
	"net/url"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// PauseTopic stops deliveries to all subscriptions of a topic. Producing, acknowledging and reading as a log go on.
func (c *Client) PauseTopic(ctx context.Context, name string) (*Topic, error) {
	return c.changeTopic(ctx, name, "pause", nil)
}

// ResumeTopic undoes PauseTopic, but not PauseSubscription.
func (c *Client) ResumeTopic(ctx context.Context, name string) (*Topic, error) {
	return c.changeTopic(ctx, name, "resume", nil)
}

// PauseSubscription stops deliveries to a subscription. What is claimed can still be settled and extended.
func (c *Client) PauseSubscription(ctx context.Context, topic, name string) (*Subscription, error) {
	out := new(Subscription)
	return out, c.onSubscription(ctx, topic, name, &call{op: "pause subscription", method: http.MethodPost, out: out}, "pause")
}

// ResumeSubscription undoes PauseSubscription, but not PauseTopic.
func (c *Client) ResumeSubscription(ctx context.Context, topic, name string) (*Subscription, error) {
	out := new(Subscription)
	return out, c.onSubscription(ctx, topic, name, &call{op: "resume subscription", method: http.MethodPost, out: out}, "resume")
}

// Purge says how many messages a purge has dropped.
type Purge = wire.PurgeAnswer

// PurgeTopic drops all messages of a topic, stored and delayed, and counts them. It is not retried if its answer is lost, because
// it would also drop what was produced since: the error is ErrOutcomeUnknown.
func (c *Client) PurgeTopic(ctx context.Context, name string) (Purge, error) {
	return c.purge(ctx, "purge topic", name, "purge")
}

// PurgeSubscription has a subscription skip all that it has not finished, and counts that. The topic keeps its messages, and
// delayed ones are delivered when they are due. A lost answer is dealt with as by PurgeTopic.
func (c *Client) PurgeSubscription(ctx context.Context, topic, name string) (Purge, error) {
	if err := queue.ValidateSubscriptionName("subscription", name); err != nil {
		return Purge{}, err
	}
	return c.purge(ctx, "purge subscription", topic, "subscriptions", name, "purge")
}

func (c *Client) purge(ctx context.Context, op, topic string, below ...string) (Purge, error) {
	if err := queue.ValidateTopicName("topic", topic); err != nil {
		return Purge{}, err
	}
	var out Purge
	_, err := c.do(ctx, &call{op: op, method: http.MethodPost, path: topicPath(topic, below...), out: &out})
	return out, err
}

// DeleteTopicIfEmpty is DeleteTopic for a topic without stored and delayed messages; otherwise the error is ErrTopicNotEmpty.
// Messages that are produced during the call may be deleted with it.
func (c *Client) DeleteTopicIfEmpty(ctx context.Context, name string) error {
	return c.onTopic(ctx, name, &call{
		op: "delete topic", method: http.MethodDelete, path: topicPath(name), query: url.Values{wire.QueryIfEmpty: {"true"}},
	})
}
