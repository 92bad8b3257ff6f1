package app

import (
	"context"
	"errors"
	"net/http"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// DeploymentID asks the server for the ID of its deployment.
func (c *Config) DeploymentID(ctx context.Context) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	resp, err := c.Send(ctx, http.MethodGet, "/healthz")
	if err != nil {
		return "", err
	}
	defer func() { _ = resp.Body.Close() }()
	id := resp.Header.Get(wire.HeaderDeployment)
	if id == "" {
		return "", errors.New("its response has no header " + wire.HeaderDeployment)
	}
	return id, nil
}

// Post sends a request to a streaming endpoint.
func (c *Config) Post(ctx context.Context, path string) (*http.Response, error) {
	return c.Send(ctx, http.MethodPost, path)
}

// Send sends a request to a route that the SDK does not support.
func (c *Config) Send(ctx context.Context, method, path string) (*http.Response, error) {
	c.markEndpointUsed()
	endpoint, err := c.oneEndpoint(ctx)
	if err != nil {
		return nil, err
	}
	req, err := http.NewRequestWithContext(ctx, method, endpoint+path, http.NoBody)
	if err != nil {
		return nil, err
	}
	if c.Auth == AuthToken {
		req.Header.Set("Authorization", "Bearer "+c.Token)
	}
	req.Header.Set("Accept-Encoding", "identity") // compression would delay the findings
	// Like the SDK, do not follow redirects: that would send the token to another host.
	caller := http.Client{CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	caller.Transport = &http.Transport{Proxy: http.ProxyFromEnvironment, TLSClientConfig: c.TLS}
	return caller.Do(req)
}
