package client

import (
	"cmp"
	"context"
	"net/http"
	"net/url"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

type (
	// TopicChange is a purge, truncation or update, for DryRunTopic.
	TopicChange = wire.TopicChange
	// TopicEffect is what a TopicChange would drop.
	TopicEffect = wire.TopicEffect
	// SubscriptionChange is a purge or seek, for DryRunSubscription.
	SubscriptionChange = wire.SubscriptionChange
	// SubscriptionEffect is what a SubscriptionChange would do.
	SubscriptionEffect = wire.SubscriptionEffect
	// RedriveEffect is what a redrive would do.
	RedriveEffect = wire.RedriveEffect
	// DependentList lists what depends on a topic.
	DependentList = wire.DependentList
)

// DryRunTopic validates a change and counts the messages that it would drop, without making it.
func (c *Client) DryRunTopic(ctx context.Context, topic string, change TopicChange) (*TopicEffect, error) {
	out := new(TopicEffect)
	return out, c.onTopic(ctx, topic, &request{op: "dry run", method: http.MethodPost, path: topicPath(topic, "dry-run"), in: &change, out: out})
}

// DryRunSubscription validates a change and counts the messages that it would skip, without making it.
func (c *Client) DryRunSubscription(ctx context.Context, topic, name string, change SubscriptionChange) (*SubscriptionEffect, error) {
	out := new(SubscriptionEffect)
	return out, c.onSubscription(ctx, topic, name, &request{op: "dry run", method: http.MethodPost, in: &change, out: out}, "dry-run")
}

// DryRunRedrive returns the counts with which StartRedrive would end, without moving a message. It adds up all pages, so
// it makes one request for about 10,000 dead letters. To limit a redrive to the counted ones, pass the result's UpTo in its request.
func (c *Client) DryRunRedrive(ctx context.Context, topic string, req RedriveRequest) (*RedriveEffect, error) {
	total := new(RedriveEffect)
	var query url.Values
	for {
		var page RedriveEffect
		err := c.onTopic(ctx, topic, &request{
			op: "dry run", method: http.MethodPost, path: topicPath(topic, "dead-letters", "dry-run"), query: query, in: req, out: &page,
		})
		if err != nil {
			return nil, err
		}
		total.UpTo, req.UpTo = page.UpTo, page.UpTo
		total.Messages += page.Messages
		total.Unmatched += page.Unmatched
		total.Skipped += page.Skipped
		total.Reason = cmp.Or(page.Reason, total.Reason)
		if page.NextCursor == "" {
			return total, nil
		}
		query = url.Values{"cursor": {page.NextCursor}}
	}
}

// Dependents lists what belongs to a topic or refers to it. For a name that leads to no topic, it lists the subscriptions
// that still forward to that name. The server makes one store query for each topic that the token may see.
func (c *Client) Dependents(ctx context.Context, topic string) (*DependentList, error) {
	out := new(DependentList)
	return out, c.onTopic(ctx, topic, &request{op: "list dependents", method: http.MethodGet, path: topicPath(topic, "dependents"), out: out})
}
