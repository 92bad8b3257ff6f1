package client

import (
	"context"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"net/http"
	"net/url"
	"strconv"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// ReplaceResult is the result of ReplaceNamed. Err and Duplicate are never set.
type ReplaceResult struct {
	Result
	// Replaced reports that a message of that name was waiting, and is never delivered.
	Replaced bool
}

// ReplaceNamed schedules a message under a name, in place of the waiting message of that name if there is one. The name
// becomes the message's DedupID, but the message is never dropped as a duplicate. Its Delay counts from now. The client's
// retries do not schedule the message twice.
//
// In a job queue each key has its own names, so this replaces the job with m's key. Without a key, it is refused if several keys
// use the name.
func (c *Client) ReplaceNamed(ctx context.Context, topic, name string, m Message) (ReplaceResult, error) {
	if !c.tracing(ctx) {
		return c.replaceNamed(ctx, topic, name, &m)
	}
	end := c.startSend(ctx, topic, &m, false)
	result, err := c.replaceNamed(ctx, topic, name, &m)
	traced := result.Result
	traced.Err = err
	end(traced)
	return result, err
}

func (c *Client) replaceNamed(ctx context.Context, topic, name string, m *Message) (ReplaceResult, error) {
	in, err := jsonMessage("headers", m)
	if err != nil {
		return ReplaceResult{}, err
	}
	var response wire.ReplaceResult
	r := namedRequest("replace named", http.MethodPut, topic, name, nil)
	r.in, r.out = &in, &response
	r.guard = c.newIdempotencyKey() // without it, a retry would schedule the message again if the first attempt's has become due
	if err := c.onTopic(ctx, topic, r); err != nil {
		return ReplaceResult{}, err
	}
	c.warnOnce(ctx, topic, response.Warnings)
	result, err := resultOf(r.op, &response.ProduceResult)
	return ReplaceResult{Result: result, Replaced: response.Replaced}, err
}

// GetNamed returns the waiting delayed message whose DedupID is name. The error is ErrDelayedNotFound if there is none,
// or ErrAlreadyPromoted if it has become visible. In a job queue, it is refused if several keys use the name.
func (c *Client) GetNamed(ctx context.Context, topic, name string) (*Received, error) {
	return c.GetNamedWithKey(ctx, topic, name, nil)
}

// GetNamedWithKey is GetNamed for the job with a key in a job queue, where each key has its own names. An empty key means none.
func (c *Client) GetNamedWithKey(ctx context.Context, topic, name string, key []byte) (*Received, error) {
	return c.oneMessage(ctx, topic, namedRequest("get named", http.MethodGet, topic, name, key))
}

// PreviewNamed is like GetNamed, but returns the body truncated to bodyBytes, 0 to wire.MaxBodyBytes.
func (c *Client) PreviewNamed(ctx context.Context, topic, name string, bodyBytes int) (*Received, error) {
	return c.PreviewNamedWithKey(ctx, topic, name, nil, bodyBytes)
}

// PreviewNamedWithKey is PreviewNamed with a key as for GetNamedWithKey.
func (c *Client) PreviewNamedWithKey(ctx context.Context, topic, name string, key []byte, bodyBytes int) (*Received, error) {
	r := namedRequest("get named", http.MethodGet, topic, name, key)
	r.query.Set("body_bytes", strconv.Itoa(bodyBytes))
	return c.oneMessage(ctx, topic, r)
}

// CancelResult is the result of CancelNamed.
type CancelResult struct {
	// Cancelled reports that a message of that name was waiting, and is never delivered.
	Cancelled bool
	// Reason says why nothing was cancelled. It matches ErrAlreadyPromoted if the message has recently become visible,
	// and otherwise ErrDelayedNotFound.
	Reason error
}

// CancelNamed removes the waiting message of that name, so that it is never delivered, and frees the name. It is not an
// error if no such message is waiting, so every error, such as ErrTopicNotFound, means that one may still be delivered.
// The client's retries get the result of the attempt that took effect, and never remove a newer message. In a job queue,
// it is refused if several keys use the name.
func (c *Client) CancelNamed(ctx context.Context, topic, name string) (CancelResult, error) {
	return c.CancelNamedWithKey(ctx, topic, name, nil)
}

// CancelNamedWithKey is CancelNamed with a key as for GetNamedWithKey.
func (c *Client) CancelNamedWithKey(ctx context.Context, topic, name string, key []byte) (CancelResult, error) {
	switch err := c.cancel(ctx, topic, namedRequest("cancel named", http.MethodDelete, topic, name, key)); {
	case err == nil:
		return CancelResult{Cancelled: true}, nil
	case errors.Is(err, ErrDelayedNotFound), errors.Is(err, ErrAlreadyPromoted):
		return CancelResult{Reason: err}, nil
	default:
		return CancelResult{}, err
	}
}

// cancel sends the cancellation of a delayed message. Unlike onTopic, it does not take "not found" for an earlier attempt's success.
func (c *Client) cancel(ctx context.Context, topic string, r *request) error {
	r.idempotent, r.guard = true, c.newIdempotencyKey()
	_, err := c.doOnTopic(ctx, topic, r)
	return err
}

func (c *Client) newIdempotencyKey() Guard {
	nonce := c.ids.Nonce()
	return Guard{IdempotencyKey: hex.EncodeToString(nonce[:])}
}

func namedRequest(op, method, topic, name string, key []byte) *request {
	query := url.Values{"name": {name}}
	if len(key) > 0 {
		query.Set("key_base64", base64.StdEncoding.EncodeToString(key))
	}
	return &request{op: op, method: method, path: topicPath(topic, "named"), query: query}
}
