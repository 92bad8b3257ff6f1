package client

import (
	"context"
	"net/http"
	"net/url"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// The API types of dead letters.
type (
	// DeadLetterReasons groups dead letters by reason, the most frequent first.
	DeadLetterReasons = wire.DeadLetterReasons
	// DeadLetterReason is the group of dead letters with one reason.
	DeadLetterReason = wire.DeadLetterReason
)

// DeadLetterSelection selects dead letters in a dead-letter topic. The zero value selects all that have not been
// redriven or consumed.
type DeadLetterSelection struct {
	// Subscription names the subscription of the dead-letter topic whose position is used, if the topic has several.
	Subscription string
	// SourceTopic and SourceSubscription select the messages that were dead-lettered there.
	SourceTopic, SourceSubscription string
	// Pattern and Search are as in RedriveFilter.
	Pattern, Search string
	// Budget is how many messages one request may examine, up to wire.MaxSearchBudget. Default: wire.DefaultSearchBudget.
	Budget int
	// Cursor is the NextCursor of the previous result.
	Cursor string
}

func (s *DeadLetterSelection) query(more ...string) url.Values {
	return queryOf(append(more, "subscription", s.Subscription, "source_topic", s.SourceTopic, "pattern", s.Pattern, "search", s.Search,
		"source_subscription", s.SourceSubscription, "budget", formatCount(s.Budget), "cursor", s.Cursor)...)
}

// DeadLetterOptions are the optional arguments of DeadLetters.
type DeadLetterOptions struct {
	DeadLetterSelection
	// Reason selects the dead letters with this reason.
	Reason string
	// BodyBytes is as in PeekOptions.
	BodyBytes *int
	// Limit is the maximum number of messages, 1 to queue.MaxPageSize. Default: the server's.
	Limit int
}

// DeadLetterPage is one page of dead letters. It may be empty without being the last.
type DeadLetterPage struct {
	Page
	// Subscription is the subscription of the dead-letter topic whose position was used, if the topic has one.
	Subscription string
}

// DeadLetters returns one page of the messages in a dead-letter topic that have not been redriven or consumed.
func (c *Client) DeadLetters(ctx context.Context, topic string, o DeadLetterOptions) (*DeadLetterPage, error) {
	var response wire.DeadLetterList
	r := &request{
		op: "list dead letters", method: http.MethodGet, path: topicPath(topic, "dead-letters"), out: &response,
		query: o.query("reason", o.Reason, "body_bytes", formatOptional(o.BodyBytes), "limit", formatCount(o.Limit)),
	}
	if err := c.onTopic(ctx, topic, r); err != nil {
		return nil, err
	}
	list, err := receivedList(c, topic, r.op, response.Messages)
	if err != nil {
		return nil, err
	}
	page := Page{Messages: list, NextCursor: response.NextCursor, Examined: response.Examined}
	return &DeadLetterPage{Page: page, Subscription: response.Subscription}, nil
}

// DeadLetterReasons counts the messages in a dead-letter topic by reason. It makes one request. If the budget does not
// cover all messages, NextCursor is set, and a call with that cursor counts the next ones.
func (c *Client) DeadLetterReasons(ctx context.Context, topic string, s DeadLetterSelection) (*DeadLetterReasons, error) {
	return c.groupDeadLetters(ctx, topic, s.query())
}

// DeadLetterPatterns is like DeadLetterReasons, but counts reasons together if they differ only in numbers and IDs. The
// Reason of each group is its pattern, such as "Timeout: order *".
func (c *Client) DeadLetterPatterns(ctx context.Context, topic string, s DeadLetterSelection) (*DeadLetterReasons, error) {
	return c.groupDeadLetters(ctx, topic, s.query("by_pattern", "true"))
}

func (c *Client) groupDeadLetters(ctx context.Context, topic string, query url.Values) (*DeadLetterReasons, error) {
	out := new(DeadLetterReasons)
	return out, c.onTopic(ctx, topic, &request{
		op: "list dead-letter reasons", method: http.MethodGet, path: topicPath(topic, "dead-letters", "reasons"), query: query, out: out,
	})
}
