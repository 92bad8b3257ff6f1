package client

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/http"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// expected is nil for a call without a condition. One that names no segment is for the server to refuse.
func (g Guard) expected() Offsets {
	switch {
	case g.ExpectedOffset == nil:
		return nil
	case *g.ExpectedOffset == nil:
		return Offsets{}
	}
	return *g.ExpectedOffset
}

// produceIf is Produce with expected offsets. It sends JSON: in a batch, messages without a key would need a slot of a named
// segment, and only the server knows their ranges.
func (c *Client) produceIf(ctx context.Context, topic string, messages []Message, guard Guard) ([]Result, error) {
	req := wire.ProduceRequest{
		Messages: make([]wire.MessageIn, len(messages)), Producer: guard.producer(), Fence: guard.Fence, ExpectedOffset: guard.expected(),
	}
	for i := range messages {
		m, in := &messages[i], &req.Messages[i]
		// encoding/json would replace what is not UTF-8.
		if err := queue.ValidateHeaders(fmt.Sprintf("messages[%d].headers", i), m.Headers); err != nil {
			return nil, err
		}
		in.KeyBase64, in.BodyBase64 = base64.StdEncoding.EncodeToString(m.Key), base64.StdEncoding.AppendEncode(nil, m.Body)
		in.Headers, in.DedupID = m.Headers, m.DedupID
		if m.Delay != nil {
			in.Delay = Seconds(*m.Delay)
		}
		if m.TTL != 0 {
			in.TTL = Seconds(m.TTL)
		}
	}
	body, err := json.Marshal(&req)
	if err != nil {
		return nil, &queue.Error{Op: opProduce, Kind: queue.KindInvalid, Message: "cannot be encoded as JSON", Err: err}
	}
	if int64(len(body)) > c.maxBody {
		return nil, queue.TooLarge("messages", c.maxBody, int64(len(body)))
	}
	results, err := c.produceJSON(ctx, topic, &call{
		op: opProduce, method: http.MethodPost, path: topicPath(topic, "messages"), body: body, mediaType: wire.MediaTypeJSON,
		guard: guard, repeatable: guard.set(),
	})
	if err == nil && len(results) != len(messages) {
		return nil, malformed(opProduce, errCount(len(results), len(messages)))
	}
	return results, err
}
