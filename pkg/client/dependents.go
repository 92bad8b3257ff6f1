package client

import (
	"context"
	"iter"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// DeadLetterSource is a subscription that sends its dead letters to a given topic.
type DeadLetterSource = wire.DeadLetterSource

// ListDeadLetterSources iterates over the subscriptions that use a topic as their dead-letter topic, sorted by topic and
// subscription. The server reads the subscriptions of every topic that the token may see.
func (c *Client) ListDeadLetterSources(ctx context.Context, topic string) iter.Seq2[*DeadLetterSource, error] {
	if err := queue.ValidateTopicName("topic", topic); err != nil {
		return failed[*DeadLetterSource](err)
	}
	return pages(ctx, c, &call{op: "list dead-letter sources", path: topicPath(topic, "dead-letter-sources")},
		func(page *wire.DeadLetterSourceList) ([]DeadLetterSource, string) {
			return page.Sources, page.NextCursor
		})
}
