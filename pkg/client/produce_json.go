package client

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/http"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file sends the messages that need JSON instead of an encoded batch.

// produceTimed is produceOnce for messages of which some have a DeliverAt.
func (c *Client) produceTimed(ctx context.Context, topic string, messages []Message, guard Guard) ([]Result, error) {
	results := make([]Result, len(messages))
	var valid []wire.MessageIn
	var positions []int
	for i := range messages {
		in, err := jsonMessage("headers", &messages[i])
		if err != nil {
			results[i].Err = err
			continue
		}
		valid, positions = append(valid, in), append(positions, i)
	}
	if len(valid) == 0 {
		return results, nil
	}
	got, err := c.sendJSON(ctx, topic, valid, guard, 0)
	if err != nil {
		return nil, err
	}
	for n, i := range positions {
		results[i] = got[n]
	}
	return results, nil
}

// produceIf is Produce with expected offsets. It sends JSON rather than a batch: in a batch, a message without a key
// would need a slot of one of the named segments, and only the server knows their slot ranges.
func (c *Client) produceIf(ctx context.Context, topic string, messages []Message, guard Guard) ([]Result, error) {
	in := make([]wire.MessageIn, len(messages))
	for i := range messages {
		var err error
		if in[i], err = jsonMessage(fmt.Sprintf("messages[%d].headers", i), &messages[i]); err != nil {
			return nil, err
		}
	}
	return c.sendJSON(ctx, topic, in, guard, 0)
}

// sendJSON sends messages in one request. attempts overrides RetryPolicy.Attempts unless it is 0.
func (c *Client) sendJSON(ctx context.Context, topic string, messages []wire.MessageIn, guard Guard, attempts int) ([]Result, error) {
	body, err := json.Marshal(&wire.ProduceRequest{
		Messages: messages, Producer: guard.producer(), Fence: guard.Fence, ExpectedOffset: guard.expected(),
	})
	if err != nil {
		return nil, &queue.Error{Op: opProduce, Kind: queue.KindInvalid, Message: "cannot be encoded as JSON", Err: err}
	}
	if int64(len(body)) > c.maxBody {
		return nil, queue.TooLarge("messages", c.maxBody, int64(len(body)))
	}
	results, err := c.produceJSON(ctx, topic, &request{
		op: opProduce, method: http.MethodPost, path: topicPath(topic, "messages"), body: body, mediaType: wire.MediaTypeJSON,
		guard: guard, idempotent: guard.idempotent(), attempts: attempts,
	})
	if err == nil && len(results) != len(messages) {
		return nil, malformed(opProduce, errCount(len(results), len(messages)))
	}
	return results, err
}

// jsonMessage converts a message for a JSON request. headersField names its headers in errors.
func jsonMessage(headersField string, m *Message) (wire.MessageIn, error) {
	in := wire.MessageIn{
		KeyBase64: base64.StdEncoding.EncodeToString(m.Key), BodyBase64: base64.StdEncoding.AppendEncode(nil, m.Body),
		Headers: m.Headers, DeliverAt: formatDeliverAt(m.DeliverAt), DedupID: m.DedupID,
	}
	if m.Delay != nil {
		in.Delay = Seconds(*m.Delay)
	}
	if m.TTL != 0 {
		in.TTL = Seconds(m.TTL)
	}
	// Validate here, because encoding/json would silently replace invalid UTF-8.
	return in, queue.ValidateHeaders(headersField, m.Headers)
}

// formatDeliverAt returns nil for the zero time. It keeps the whole fraction, which the server rounds up.
func formatDeliverAt(t time.Time) *string {
	if t.IsZero() {
		return nil
	}
	return new(t.UTC().Format(time.RFC3339Nano))
}
