package client

import (
	"context"
	"net/http"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// Identity describes how the server authenticates a client, and what the client may do.
type Identity = wire.Identity

// Grant is a set of rights on some topics, as listed in an Identity.
type Grant = wire.Grant

// Identity returns the client's own rights.
func (c *Client) Identity(ctx context.Context) (*Identity, error) {
	out := new(Identity)
	_, err := c.do(ctx, &request{op: "get identity", method: http.MethodGet, path: "/v1/identity", idempotent: true, out: out})
	return out, err
}
