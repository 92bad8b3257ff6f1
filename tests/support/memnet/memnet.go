// Package memnet serves HTTP on in-memory connections, so that tests of clients and servers can run under
// testing/synctest. Deadlines then follow the bubble's clock, and a busy machine cannot make them expire.
//
// Create listeners and servers inside the bubble that uses them. Connections have no buffer: a write blocks until the
// other side has read it.
//
// httptest.NewTestServer cannot replace this package: it has no listener to give to a server, its connections have an
// unlimited buffer, so that no client can stall a response, and it never refuses a connection.
package memnet

import (
	"context"
	"net"
	"net/http"
	"sync"
	"syscall"
	"testing"
)

// Listener is a net.Listener whose connections come from its DialContext method. It opens no socket.
type Listener struct {
	conns     chan net.Conn
	closed    chan struct{}
	closeOnce sync.Once
}

// Listen returns a new Listener.
func Listen() *Listener {
	return &Listener{conns: make(chan net.Conn), closed: make(chan struct{})}
}

// DialContext connects to the listener, whatever the network and address. It fits http.Transport.DialContext. A closed
// listener refuses the connection.
func (l *Listener) DialContext(ctx context.Context, _, _ string) (net.Conn, error) {
	client, server := net.Pipe()
	select {
	case l.conns <- conn{server}:
		return conn{client}, nil
	case <-l.closed:
		return nil, &net.OpError{Op: "dial", Net: "tcp", Addr: l.Addr(), Err: syscall.ECONNREFUSED}
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// Accept implements net.Listener.
func (l *Listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener.
func (l *Listener) Close() error {
	l.closeOnce.Do(func() { close(l.closed) })
	return nil
}

// Addr implements net.Listener.
func (*Listener) Addr() net.Addr { return loopback() }

// conn reports TCP addresses, because servers parse the address of their peer.
type conn struct{ net.Conn }

// LocalAddr implements net.Conn.
func (conn) LocalAddr() net.Addr { return loopback() }

// RemoteAddr implements net.Conn.
func (conn) RemoteAddr() net.Addr { return loopback() }

func loopback() net.Addr { return &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 1} }

// Server is an HTTP server on a Listener. It takes the place of httptest.Server.
type Server struct {
	*Listener
	// URL is the same for all servers. Only Client and DialContext reach this server.
	URL string

	t         testing.TB
	server    *http.Server
	transport *http.Transport
	cancel    context.CancelFunc // ends the contexts of all requests
	running   sync.WaitGroup     // counts the accept loop and the open connections
}

// Serve serves h until Close is called or the test ends.
func Serve(t testing.TB, h http.Handler) *Server {
	ctx, cancel := context.WithCancel(context.Background())
	s := &Server{Listener: Listen(), URL: "http://" + loopback().String(), t: t, cancel: cancel}
	s.transport = &http.Transport{DialContext: s.DialContext, MaxIdleConnsPerHost: 64}
	s.server = &http.Server{ // #nosec G112 -- only the test can connect
		Handler:     h,
		BaseContext: func(net.Listener) context.Context { return ctx },
		ConnState:   s.countConnection,
	}
	s.running.Go(func() { _ = s.server.Serve(s.Listener) })
	t.Cleanup(s.Close)
	return s
}

// Client returns a new client that sends every request to this server, whatever the host in its URL.
func (s *Server) Client() *http.Client { return &http.Client{Transport: s.transport} }

// Dial opens a raw connection, which is closed when the test ends.
func (s *Server) Dial() net.Conn {
	s.t.Helper()
	c, err := s.DialContext(s.t.Context(), "", "")
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { _ = c.Close() })
	return c
}

// Close closes all connections, cancels their requests, and waits for the handlers to return.
func (s *Server) Close() {
	_ = s.server.Close()
	s.cancel()
	s.running.Wait()
	s.transport.CloseIdleConnections()
}

func (s *Server) countConnection(_ net.Conn, state http.ConnState) {
	switch state {
	case http.StateNew:
		s.running.Add(1)
	case http.StateClosed, http.StateHijacked:
		s.running.Done()
	}
}
