package client

import (
	"context"
	"iter"
	"net/http"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// What reader groups look like in the API. A Reader creates and joins them.
type (
	// ReaderGroup is the status of a reader group.
	ReaderGroup = wire.ReaderGroup
	// ReaderGroupEntry is a reader group in a listing.
	ReaderGroupEntry = wire.ReaderGroupEntry
)

// GetReaderGroup returns a group's members, checkpoints and lag.
func (c *Client) GetReaderGroup(ctx context.Context, topic, group string) (*ReaderGroup, error) {
	out := new(ReaderGroup)
	return out, c.onGroup(ctx, topic, group, &call{op: "get reader group", method: http.MethodGet, out: out})
}

// DeleteReaderGroup deletes a group with its checkpoints. Its members stop with ErrGroupNotFound.
func (c *Client) DeleteReaderGroup(ctx context.Context, topic, group string) error {
	return c.onGroup(ctx, topic, group, &call{op: "delete reader group", method: http.MethodDelete})
}

// ListReaderGroups iterates over a topic's reader groups, sorted by name.
func (c *Client) ListReaderGroups(ctx context.Context, topic string) iter.Seq2[*ReaderGroupEntry, error] {
	if err := queue.ValidateTopicName("topic", topic); err != nil {
		return failed[*ReaderGroupEntry](err)
	}
	return pages(ctx, c, &call{op: "list reader groups", path: topicPath(topic, "readers")},
		func(page *wire.ReaderGroupList) ([]ReaderGroupEntry, string) { return page.Groups, page.NextCursor })
}

func (c *Client) onGroup(ctx context.Context, topic, group string, call *call) error {
	if err := queue.ValidateSubscriptionName("group", group); err != nil {
		return err
	}
	call.path = topicPath(topic, "readers", group)
	return c.onTopic(ctx, topic, call)
}
