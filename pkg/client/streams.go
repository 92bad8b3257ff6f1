package client

import (
	"context"
	"net/http"
	"net/url"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The API types of links, fences and cuts.
type (
	// Link is another name for a topic.
	Link = wire.Link
	// Fence is the state of a topic's fence.
	Fence = wire.Fence
	// Offsets maps segments to offsets.
	Offsets = wire.Offsets
)

// The values of Topic.State.
const (
	TopicOpen   = wire.TopicOpen
	TopicSealed = wire.TopicSealed
)

// SealOptions are the optional arguments of SealTopic.
type SealOptions struct {
	// DeadLetter moves delayed messages to the dead-letter topic of each subscription. Otherwise they are delivered
	// when they are due, and the topic ends after the last.
	DeadLetter bool
}

// SealTopic permanently closes a topic. Producers then get ErrTopicSealed, and consumers and readers get ErrEndOfTopic
// after the last message.
func (c *Client) SealTopic(ctx context.Context, name string, o SealOptions) (*Topic, error) {
	var in wire.SealRequest
	if o.DeadLetter {
		in.Delayed = Of(wire.DelayedDeadLetter)
	}
	return c.changeTopic(ctx, name, "seal", &in)
}

// clockSlack is the largest assumed difference between the local clock and the server's.
const clockSlack = time.Minute

// isFixed reports whether a position stays in its place when more messages are produced, unlike Latest and future times.
func (c *Client) isFixed(p Position) bool {
	return p.Word != Latest && p.Time.Millis() < queue.MillisOf(c.clock().Add(-clockSlack))
}

// TruncateTopic drops the messages before a position. If the position is Latest, or a time that may not have passed
// yet, the request is not retried after a lost response, because a retry could also drop messages produced in the
// meantime. The error is then ErrOutcomeUnknown, and Topic.Start shows whether the truncation took effect.
func (c *Client) TruncateTopic(ctx context.Context, name string, before Position) (*Topic, error) {
	out := new(Topic)
	return out, c.change(ctx, name, &request{
		op: "truncate topic", method: http.MethodPost, path: topicPath(name, "truncate"), in: &wire.TruncateRequest{Before: &before}, out: out,
		idempotent: c.isFixed(before),
	})
}

// RenameOptions are the optional arguments of RenameTopic.
type RenameOptions struct {
	// LeaveLink turns the old name into a link to the topic, so that clients that use it keep working.
	LeaveLink bool
}

// RenameTopic renames a topic. The error is ErrTopicExists if the new name is taken.
func (c *Client) RenameTopic(ctx context.Context, name, to string, o RenameOptions) (*Topic, error) {
	return c.changeTopic(ctx, name, "rename", &wire.RenameRequest{To: to, LeaveLink: o.LeaveLink})
}

// ForkOptions are the optional arguments of ForkTopic.
type ForkOptions struct {
	// At is where the fork branches off: it has the topic's messages before this position. Default: Latest.
	At *Position
}

// ForkTopic creates a fork that shares the messages of a topic without copying them. name is the existing topic, and to
// is the name of the fork. If an identical request has already created the fork, ForkTopic returns it with its original
// cut. If the name is otherwise taken, the error is ErrTopicExists.
func (c *Client) ForkTopic(ctx context.Context, name, to string, o ForkOptions) (*Topic, error) {
	return c.changeTopic(ctx, name, "fork", &wire.ForkRequest{To: to, At: o.At})
}

func (c *Client) changeTopic(ctx context.Context, name, verb string, in any) (*Topic, error) {
	out := new(Topic)
	return out, c.change(ctx, name, &request{
		op: verb + " topic", method: http.MethodPost, path: topicPath(name, verb), in: in, out: out, idempotent: true,
	})
}

// FenceOptions are the optional arguments of FenceTopic.
type FenceOptions struct {
	// If, when set, is the token that the topic must currently have, or "" for none. On a mismatch the error is
	// ErrFenced.
	If *string
}

// FenceTopic makes the holder of token the topic's only writer (see Guard.Fence and ProducerOptions.Fence). All other
// writers get ErrFenced. An empty token removes the fence.
func (c *Client) FenceTopic(ctx context.Context, name, token string, o FenceOptions) (*Fence, error) {
	out := new(Fence)
	return out, c.change(ctx, name, &request{
		op: "fence topic", method: http.MethodPut, path: topicPath(name, "fence"), in: &wire.FenceRequest{Token: &token, If: o.If}, out: out,
		idempotent: true,
	})
}

// SetLink creates a link, or points it to another topic. If a topic has the name, the error is ErrTopicExists.
// ListTopics lists links, too.
func (c *Client) SetLink(ctx context.Context, name, target string) (*Link, error) {
	out := new(Link)
	return out, c.onLink(ctx, name, &request{op: "set link", method: http.MethodPut, in: &wire.LinkRequest{Target: target}, out: out})
}

// GetLink returns a link with its target.
func (c *Client) GetLink(ctx context.Context, name string) (*Link, error) {
	out := new(Link)
	return out, c.onLink(ctx, name, &request{op: "get link", method: http.MethodGet, out: out})
}

// DeleteLink deletes a link, but not its topic. A lost response is handled as in DeleteTopic.
func (c *Client) DeleteLink(ctx context.Context, name string) error {
	return c.onLink(ctx, name, &request{op: "delete link", method: http.MethodDelete})
}

func (c *Client) onLink(ctx context.Context, name string, r *request) error {
	if err := queue.ValidateTopicName("link", name); err != nil {
		return err
	}
	r.path, r.idempotent = "/v1/links/"+url.PathEscape(name), true
	if r.method == http.MethodPut {
		return c.change(ctx, name, r)
	}
	return c.onTopic(ctx, name, r)
}
