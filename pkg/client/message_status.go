package client

import (
	"context"
	"net/http"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// MessageStatus says where one message stands in a subscription.
type MessageStatus = wire.MessageStatus

// GetMessageStatus returns whether a message is ready, in flight, waiting for a retry, finished, filtered or no longer
// stored. A message that was skipped or became a dead letter is finished too, so that state does not prove success;
// Outcome tells an ack from a dead letter. id is the Result.JobID of the send, or the text of a MessageID.
func (c *Client) GetMessageStatus(ctx context.Context, topic, subscription, id string) (*MessageStatus, error) {
	out := new(MessageStatus)
	r := &request{op: "get message status", method: http.MethodGet, out: out}
	return out, c.onSubscription(ctx, topic, subscription, r, "messages", id)
}
