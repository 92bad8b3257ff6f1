package peer

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"sync"
	"sync/atomic"

	"github.com/spillway-mq/spillway/internal/core/ownership"
	"github.com/spillway-mq/spillway/internal/lib/lru"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxPools bounds the servers, including stopped ones, that a client remembers.
	maxPools       = 1024
	maxHeaderBytes = 16 << 10
	// writeBufferBytes lets most calls leave in one write.
	writeBufferBytes = 32 << 10
)

// Deps are the dependencies of a Client.
type Deps struct {
	Identity Identity
	// Certificate returns this server's current certificate. It is nil if the server does not use TLS.
	Certificate func() *tls.Certificate
	Clock       queue.Clock
}

// Client calls other servers. It is safe for concurrent use. A server must have only one, which numbers its calls.
//
// It manages its own connections instead of using an http.Client, because each connection belongs to the server that has
// answered its ping. It follows no redirect, uses no proxy and resends nothing.
type Client struct {
	Deps
	nonce atomic.Uint64
	pools lru.Cache[ownership.ServerID, *pool]
	// writers has the write buffers, so that a connection holds none during a long poll.
	writers sync.Pool
}

// NewClient returns a client without connections.
func NewClient(d Deps) *Client {
	c := &Client{Deps: d}
	c.writers.New = func() any { return bufio.NewWriterSize(nil, writeBufferBytes) }
	c.pools = lru.NewWithEvict(maxPools, func(_ ownership.ServerID, p *pool) { p.closeIdle() })
	return c
}

// Close closes the idle connections.
func (c *Client) Close() { c.pools.Purge() }

// Send makes one attempt to run a method on a server. An error of the server's handler is a *queue.Error with the same
// code. Any other error means that no authentic response has arrived, so the call may still take effect.
func (c *Client) Send(ctx context.Context, to *record.Server, method ownership.Method, request []byte) (response []byte, err error) {
	p := c.poolOf(to.ID)
	conn := p.get()
	if conn == nil {
		if conn, err = c.connect(ctx, to); err != nil {
			return nil, fmt.Errorf("connect: %w; %s", err, fixFor(err))
		}
	}
	response, err = c.call(ctx, conn, to.ID, method, request)
	if conn.reusable {
		p.put(conn)
		return response, err
	}
	conn.close()
	if err != nil && !errors.Is(err, context.Canceled) {
		p.closeIdle() // they are probably broken too, and each would fail a call
	}
	return response, err
}

func (c *Client) poolOf(id ownership.ServerID) *pool {
	if p, ok := c.pools.Get(id); ok {
		return p
	}
	created := new(pool)
	existing, _, _ := c.pools.PeekOrAdd(id, created)
	return cmp.Or(existing, created)
}

// connect returns a new connection on which the server has answered a ping.
func (c *Client) connect(ctx context.Context, to *record.Server) (*connection, error) {
	address, err := url.Parse(to.Address)
	if err != nil {
		return nil, err
	}
	if c.Certificate != nil && address.Scheme != "https" {
		return nil, errPlainText
	}
	socket, err := new(net.Dialer).DialContext(ctx, "tcp", net.JoinHostPort(address.Hostname(), cmp.Or(address.Port(), address.Scheme)))
	if err != nil {
		return nil, cmp.Or(context.Cause(ctx), err)
	}
	stream := socket
	if address.Scheme == "https" {
		stream = tls.Client(socket, c.tlsConfig(address.Hostname()))
	}
	conn := &connection{socket: socket, host: address.Host, stream: stream}
	conn.limit.R = stream
	conn.reader = bufio.NewReader(&conn.limit)
	if _, err := c.call(ctx, conn, to.ID, ownership.MethodPing, nil); err != nil || !conn.reusable {
		conn.close()
		return nil, cmp.Or(err, context.Cause(ctx), errors.New("the connection was not kept alive"))
	}
	return conn, nil
}

// call is like exchange, but closes the connection when ctx ends, which also ends the context of the recipient's handler.
func (c *Client) call(ctx context.Context, conn *connection, to ownership.ServerID, method ownership.Method, request []byte) ([]byte, error) {
	stop := context.AfterFunc(ctx, conn.close)
	response, err := c.exchange(conn, to, method, request)
	if !stop() {
		conn.reusable = false
		if err != nil {
			return nil, context.Cause(ctx)
		}
	}
	return response, err
}

// exchange writes a signed request, and reads and verifies its response.
func (c *Client) exchange(conn *connection, to ownership.ServerID, method ownership.Method, request []byte) ([]byte, error) {
	conn.reusable = false
	secret := c.Identity.Secret()
	if len(secret) == 0 {
		return nil, errors.New("this server has not read the deployment's secret yet")
	}
	call := fmt.Sprintf("%s %s %d %d", c.Identity.ID(), to, c.Clock.Millis(), c.nonce.Add(1))
	requestSignature := requestEnvelope(method, call).sign(secret, request)
	const head = "POST " + Path + "%s HTTP/1.1\r\nHost: %s\r\nContent-Length: %d\r\n" + headerCall + ": %s\r\n" + headerSignature + ": %s\r\n\r\n"
	writer := c.writers.Get().(*bufio.Writer)
	writer.Reset(conn.stream)
	_, _ = fmt.Fprintf(writer, head, method, conn.host, len(request), call, requestSignature) // Flush reports errors
	_, _ = writer.Write(request)
	err := writer.Flush()
	c.writers.Put(writer)
	if err != nil {
		return nil, err
	}

	conn.limit.N = maxHeaderBytes
	response, err := http.ReadResponse(conn.reader, nil) //nolint:bodyclose // the body is read completely, or the connection is closed
	if err != nil {
		return nil, err
	}
	signature := response.Header.Get(headerSignature)
	if !responseEnvelope(response.StatusCode, requestSignature).verify(secret, response.ContentLength, signature) {
		return nil, unsignedError(response.StatusCode)
	}
	conn.limit.N = response.ContentLength
	body, err := readBody(response.Body, response.ContentLength, signature)
	if err != nil {
		return nil, err
	}
	conn.reusable = !response.Close
	if response.StatusCode == http.StatusOK {
		return body, nil
	}
	var f failure
	if err := json.Unmarshal(body, &f); err != nil {
		return nil, err
	}
	return nil, &queue.Error{Op: "call", Subject: to, Kind: f.Code.Kind(), Code: f.Code, Message: f.Message}
}

var errPlainText = errors.New("this server uses TLS, and the other does not")

// unsignedError is the status of a response without a valid signature. Anyone could have sent it, so it is only a hint.
type unsignedError int

func (e unsignedError) Error() string {
	return fmt.Sprintf("the response has status %d and no valid signature", int(e))
}

// fixFor tells an operator what to do about a failure to connect. cluster.Member logs the error once, if it persists.
func fixFor(err error) string {
	switch {
	case errors.Is(err, errPlainText):
		return "set --tls-cert on all servers"
	case errors.As(err, new(*tls.CertificateVerificationError)):
		return "give the servers valid certificates that share a DNS name or cover their --advertise-url, " +
			"and append a private CA's certificate to the file of --tls-cert"
	case errors.Is(err, unsignedError(http.StatusPreconditionFailed)):
		return "synchronize the clocks of the servers"
	case errors.As(err, new(unsignedError)):
		return "unless that server has restarted, set its --advertise-url to an address that leads only to it"
	}
	return "if that server is running, allow connections to its address, or correct its --advertise-url"
}
