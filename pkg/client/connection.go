package client

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http/httptrace"
	"sync/atomic"
	"time"
)

// When a request over HTTP/2 times out, net/http resets only its stream, and sends the retry on the same connection, which may be
// dead. The default transport uses HTTP/1.1, where it closes the connection. For a user's transport, the client does that itself.

// attemptTimeoutError is the cause with which the client's own limit ends a request. A caller's deadline may be arbitrarily short, and so
// says nothing about the connection.
type attemptTimeoutError struct{}

// Error implements error.
func (attemptTimeoutError) Error() string { return context.DeadlineExceeded.Error() }

// Unwrap returns context.DeadlineExceeded.
func (attemptTimeoutError) Unwrap() error { return context.DeadlineExceeded }

// Timeout is what url.Error asks for.
func (attemptTimeoutError) Timeout() bool { return true }

// withAttemptTimeout returns the context for a request that should have a response within the limit.
func withAttemptTimeout(ctx context.Context, limit time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(ctx, limit, attemptTimeoutError{})
}

// usedConnection is the connection of a request. It is nil for the default transport.
type usedConnection struct{ conn atomic.Pointer[net.Conn] }

// watchConnection returns a context that records the connection of its request.
func (c *Client) watchConnection(ctx context.Context) (context.Context, *usedConnection) {
	if c.ownTransport != nil {
		return ctx, nil
	}
	used := new(usedConnection)
	return httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(info httptrace.GotConnInfo) { used.conn.Store(&info.Conn) }}), used
}

// closeIfTimedOut closes the connection if the request with ctx has failed with err, because of a limit of the client or of its http.Client.
func (u *usedConnection) closeIfTimedOut(ctx context.Context, err error) {
	if u == nil || err == nil {
		return
	}
	cause := context.Cause(ctx)
	network, _ := errors.AsType[net.Error](err)
	if hasType[attemptTimeoutError](cause) || cause == nil && network != nil && network.Timeout() {
		u.close()
	}
}

// close closes the connection, if the request has got one. u may be nil.
func (u *usedConnection) close() {
	if u == nil || u.conn.Load() == nil {
		return
	}
	conn := *u.conn.Load()
	if secure, ok := conn.(*tls.Conn); ok {
		conn = secure.NetConn() // TLS would first try to write to it
	}
	_ = conn.Close() // it may be closed already
}
