package client

import (
	"context"
	"iter"
	"net/http"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The API types of redrives.
type (
	// RedriveRequest selects dead letters and their destination. The zero value returns all of them to their sources.
	RedriveRequest = wire.RedriveRequest
	// RedriveFilter selects dead letters.
	RedriveFilter = wire.RedriveFilter
	// Redrive is the progress of a redrive.
	Redrive = wire.Redrive
)

// StartRedrive starts moving the messages of a dead-letter topic back to the subscriptions they came from, or to
// req.To. If an identical redrive is running, it returns that one. If a different one is running, the error is
// ErrRedriveRunning. With req.Discard, it discards the messages instead. Empty fields of req.Filter are not sent,
// so an empty filter discards every dead letter: use DiscardDeadLetters for a filter that comes from user input.
//
// If the response is lost, the error is ErrOutcomeUnknown, and ListRedrives shows whether the redrive has started. If it
// has finished, a retry would start another one, which also takes newer dead letters.
func (c *Client) StartRedrive(ctx context.Context, topic string, req RedriveRequest) (*Redrive, error) {
	out := new(Redrive)
	return out, c.change(ctx, topic, &request{op: "start redrive", method: http.MethodPost, path: topicPath(topic, "redrive"), in: req, out: out})
}

// DiscardOptions are the optional arguments of DiscardDeadLetters.
type DiscardOptions struct {
	// Subscription and Rate are as in RedriveRequest.
	Subscription string
	Rate         int
}

// DiscardDeadLetters starts discarding the messages of a dead-letter topic that match the filter, and is otherwise like
// StartRedrive. A filter without a condition, such as one with only an empty Search, is an error of KindInvalid, and no
// request is sent. To discard all dead letters, call StartRedrive with Discard.
func (c *Client) DiscardDeadLetters(ctx context.Context, topic string, filter RedriveFilter, o DiscardOptions) (*Redrive, error) {
	if filter.SelectsAll() {
		return nil, queue.Invalid("filter", nil, "has no condition, and would discard every dead letter")
	}
	return c.StartRedrive(ctx, topic, RedriveRequest{Subscription: o.Subscription, Filter: filter, Rate: o.Rate, Discard: true})
}

// GetRedrive returns the progress of a redrive.
func (c *Client) GetRedrive(ctx context.Context, topic, id string) (*Redrive, error) {
	return c.onRedrive(ctx, topic, id, &request{op: "get redrive", method: http.MethodGet})
}

// CancelRedrive stops a redrive, unless it has ended, and returns its final counts.
func (c *Client) CancelRedrive(ctx context.Context, topic, id string) (*Redrive, error) {
	return c.onRedrive(ctx, topic, id, &request{op: "cancel redrive", method: http.MethodDelete})
}

// WaitForRedrive polls a redrive until it has ended, and returns it; its State says how it ended. progress, if not nil,
// is called after each poll that finds it still running.
func (c *Client) WaitForRedrive(ctx context.Context, topic, id string, progress func(*Redrive)) (*Redrive, error) {
	for attempt := 0; ; attempt++ {
		r, err := c.GetRedrive(ctx, topic, id)
		if err != nil || r.State != wire.RedriveRunning {
			return r, err
		}
		if progress != nil {
			progress(r)
		}
		if err := (queue.Backoff{First: 20 * time.Millisecond, Last: time.Second}).Wait(ctx, attempt, nil); err != nil {
			return r, err
		}
	}
}

// ListRedrives iterates over a topic's redrives, the newest first.
func (c *Client) ListRedrives(ctx context.Context, topic string) iter.Seq2[*Redrive, error] {
	return topicPages(ctx, c, topic, &request{op: "list redrives", path: topicPath(topic, "redrive")},
		func(page *wire.RedriveList) ([]Redrive, string) { return page.Redrives, page.NextCursor })
}

func (c *Client) onRedrive(ctx context.Context, topic, id string, r *request) (*Redrive, error) {
	if err := queue.ValidateTopicName("topic", topic); err != nil {
		return nil, err
	}
	if !queue.ValidID(id) {
		return nil, queue.Invalid("id", nil, "is not the id of a redrive")
	}
	out := new(Redrive)
	r.path, r.out, r.idempotent = topicPath(topic, "redrive", id), out, true
	_, err := c.do(ctx, r)
	return out, err
}
