package client

import (
	"context"
	"net/http"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// The API types of the overview and the diagnosis.
type (
	// Overview is a page of all subscriptions, worst first.
	Overview = wire.Overview
	// OverviewRow is a subscription, or a topic that has none.
	OverviewRow = wire.OverviewRow
	// Problem is a reason why a subscription does not deliver messages, or is about to lose some.
	Problem = wire.Problem
	// Notice says that an attribute of an SQS queue or an SNS topic has no effect.
	Notice = wire.Notice
)

// OverviewOptions are the optional arguments of Overview.
type OverviewOptions struct {
	// Search selects the rows whose topic or subscription name contains this text.
	Search string
	// Topic selects the rows of one topic.
	Topic string
	// Limit is the maximum number of rows, 1 to queue.MaxPageSize. Default: the server's.
	Limit int
	// Cursor is the NextCursor of the previous page.
	Cursor string
	// Filter selects the rows with "problems", or only those with "errors". It does not change the totals.
	Filter string
	// Sort is "harm" (the default), "name", or a field to sort by, largest first: "ready", "in_flight", "delayed",
	// "topic_delayed", "dead_letters", "oldest_age", "produce_rate" or "finish_rate".
	Sort string
}

// Overview returns one page of all subscriptions that the caller may see, worst first. The rows come from a cache on
// the server. Each request for the first page refreshes a part of it, so repeat the call while Totals.Unchecked is
// not zero.
func (c *Client) Overview(ctx context.Context, o OverviewOptions) (*Overview, error) {
	out := new(Overview)
	_, err := c.do(ctx, &request{
		op: "get overview", method: http.MethodGet, path: "/v1/overview", idempotent: true, out: out,
		query: queryOf("search", o.Search, "topic", o.Topic, "filter", o.Filter, "sort", o.Sort, "limit", formatCount(o.Limit), "cursor", o.Cursor),
	})
	return out, err
}
