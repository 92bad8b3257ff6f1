package client

import (
	"context"
	"net/http"
	"net/url"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// What links, fences and cuts look like in the API.
type (
	// Link is another name for a topic.
	Link = wire.Link
	// Fence is the state of a topic's fence.
	Fence = wire.Fence
	// Offsets has an offset for each of some segments.
	Offsets = wire.Offsets
)

// The values of Topic.State.
const (
	TopicOpen   = wire.TopicOpen
	TopicSealed = wire.TopicSealed
)

// SealOptions are the optional arguments of SealTopic.
type SealOptions struct {
	// DeadLetter moves delayed messages to the dead-letter topic of each subscription. Otherwise they are delivered when they
	// are due, and the topic ends after the last.
	DeadLetter bool
}

// SealTopic ends a topic for good: producers get ErrTopicSealed, and those who have read all of it ErrEndOfTopic.
func (c *Client) SealTopic(ctx context.Context, name string, o SealOptions) (*Topic, error) {
	var in wire.SealRequest
	if o.DeadLetter {
		in.Delayed = Of(wire.DelayedDeadLetter)
	}
	return c.changeTopic(ctx, name, "seal", &in)
}

// clockSlack is by how much the server's clock is taken to differ at most.
const clockSlack = time.Minute

// TruncateTopic drops the messages before a position. A call with Latest, or a time that may not have passed, is not retried if
// its answer is lost, because it would also drop what was produced since: the error is ErrOutcomeUnknown, and Topic.Start tells.
func (c *Client) TruncateTopic(ctx context.Context, name string, before Position) (*Topic, error) {
	if err := queue.ValidateTopicName("topic", name); err != nil {
		return nil, err
	}
	out := new(Topic)
	_, err := c.do(ctx, &call{
		op: "truncate topic", method: http.MethodPost, path: topicPath(name, "truncate"), in: &wire.TruncateRequest{Before: &before}, out: out,
		repeatable: before.Word != Latest && before.Time.Millis() < queue.MillisOf(c.clock().Add(-clockSlack)),
	})
	return out, err
}

// RenameOptions are the optional arguments of RenameTopic.
type RenameOptions struct {
	// LeaveLink makes the old name a link to the topic, so that its users go on.
	LeaveLink bool
}

// RenameTopic gives a topic another name. If that is taken, the error is ErrTopicExists.
func (c *Client) RenameTopic(ctx context.Context, name, to string, o RenameOptions) (*Topic, error) {
	return c.changeTopic(ctx, name, "rename", &wire.RenameRequest{To: to, LeaveLink: o.LeaveLink})
}

// ForkOptions are the optional arguments of ForkTopic.
type ForkOptions struct {
	// At is the position before which the fork has the topic's messages. Default: Latest.
	At *Position
}

// ForkTopic makes the topic to, which shares the messages of another without a copy. If the same call has made it before, it returns
// that fork, with the cut of that time; if anything else has the name, the error is ErrTopicExists.
func (c *Client) ForkTopic(ctx context.Context, name, to string, o ForkOptions) (*Topic, error) {
	return c.changeTopic(ctx, name, "fork", &wire.ForkRequest{To: to, At: o.At})
}

func (c *Client) changeTopic(ctx context.Context, name, verb string, in any) (*Topic, error) {
	out := new(Topic)
	return out, c.onTopic(ctx, name, &call{op: verb + " topic", method: http.MethodPost, path: topicPath(name, verb), in: in, out: out})
}

// FenceOptions are the optional arguments of FenceTopic.
type FenceOptions struct {
	// If is the token that the topic must have now, empty for none; otherwise the error is ErrFenced.
	If *string
}

// FenceTopic makes the holder of token the topic's only writer (Guard.Fence, ProducerOptions.Fence); all others get ErrFenced. An
// empty token lifts the fence.
func (c *Client) FenceTopic(ctx context.Context, name, token string, o FenceOptions) (*Fence, error) {
	out := new(Fence)
	return out, c.onTopic(ctx, name, &call{
		op: "fence topic", method: http.MethodPut, path: topicPath(name, "fence"), in: &wire.FenceRequest{Token: &token, If: o.If}, out: out,
	})
}

// SetLink creates a link, or points it to another topic. If a topic has the name, the error is ErrTopicExists. ListTopics lists
// links, too.
func (c *Client) SetLink(ctx context.Context, name, target string) (*Link, error) {
	out := new(Link)
	return out, c.onLink(ctx, name, &call{op: "set link", method: http.MethodPut, in: &wire.LinkRequest{Target: target}, out: out})
}

// GetLink says where a link leads.
func (c *Client) GetLink(ctx context.Context, name string) (*Link, error) {
	out := new(Link)
	return out, c.onLink(ctx, name, &call{op: "get link", method: http.MethodGet, out: out})
}

// DeleteLink deletes a link; its topic stays. A lost answer is dealt with as by DeleteTopic.
func (c *Client) DeleteLink(ctx context.Context, name string) error {
	return c.onLink(ctx, name, &call{op: "delete link", method: http.MethodDelete})
}

func (c *Client) onLink(ctx context.Context, name string, call *call) error {
	if err := queue.ValidateTopicName("link", name); err != nil {
		return err
	}
	call.path = "/v1/links/" + url.PathEscape(name)
	return c.onTopic(ctx, name, call)
}
