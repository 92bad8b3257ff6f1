package client

import (
	"context"
	"net/http"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// ServerList describes the servers of a deployment, and whether they assign owners to segments.
type ServerList = wire.ServerList

// Servers returns the registered servers, as the responding server sees them.
func (c *Client) Servers(ctx context.Context) (*ServerList, error) {
	out := new(ServerList)
	_, err := c.do(ctx, &request{op: "list servers", method: http.MethodGet, path: "/v1/servers", idempotent: true, out: out})
	return out, err
}

// CheckTopics returns the topics and subscriptions that lack a setting of the production checklist. The server reads
// every topic for it. A server whose ServerList has no Setup rejects the request.
func (c *Client) CheckTopics(ctx context.Context) (*wire.TopicCheck, error) {
	out := new(ServerList)
	_, err := c.do(ctx, &request{
		op: "check topics", method: http.MethodGet, path: "/v1/servers", query: queryOf("check_topics", "true"), idempotent: true, out: out,
	})
	return out.TopicCheck, err
}
