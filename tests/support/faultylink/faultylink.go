// Package faultylink is a loopback HTTP proxy that stands for a bad network link between a client and an object store. It limits
// the rate of bodies, damages them at a given byte, and counts their bytes.
//
// Unlike package proxy, it understands HTTP, so that a fault hits a known position of a body whichever connection carries it. It
// keeps the Host header, which presigned URLs depend on. It does not depend on a test, because the benchmarks use it too.
package faultylink

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"sync"
	"time"
)

// receiveBufferBytes limits how far an upload runs ahead of the link. By default, the kernel would accept many megabytes at once.
const receiveBufferBytes = 256 << 10

// Link forwards requests to one server. It is safe for concurrent use.
type Link struct {
	// URL is the base URL that clients use instead of the server's.
	URL string

	target    *url.URL
	server    *http.Server
	transport *http.Transport

	mu          sync.Mutex // guards what follows
	connections map[net.Conn]bool
	broken      chan struct{} // closed and replaced by BreakConnections
	faults      []Fault
	expired     map[string]bool // by request URI
	rates       Rates
	shared      pacer
	requests    []*Request
}

// Start starts a link to the server at a base URL. The caller must close it.
func Start(ctx context.Context, target string) (*Link, error) {
	parsed, err := url.Parse(target)
	if err != nil {
		return nil, err
	}
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	l := &Link{
		URL: "http://" + listener.Addr().String(), target: parsed,
		transport:   &http.Transport{DisableCompression: true, MaxIdleConnsPerHost: 64},
		connections: map[net.Conn]bool{}, broken: make(chan struct{}), expired: map[string]bool{},
	}
	l.server = &http.Server{Handler: http.HandlerFunc(l.serve), ConnState: l.track, ReadHeaderTimeout: time.Minute}
	go func() { _ = l.server.Serve(listener) }() // it fails only when the link is closed
	return l, nil
}

// Close stops the link and closes its connections.
func (l *Link) Close() {
	_ = l.server.Close() // the listener may be closed already
	l.BreakConnections()
	l.transport.CloseIdleConnections()
}

// BreakConnections closes all open connections, including silent ones. New connections work.
func (l *Link) BreakConnections() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for c := range l.connections {
		_ = c.Close() // it may be closed already
	}
	close(l.broken)
	l.broken = make(chan struct{})
}

func (l *Link) track(c net.Conn, state http.ConnState) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if tcp, ok := c.(*net.TCPConn); ok && state == http.StateNew {
		_ = tcp.SetReadBuffer(receiveBufferBytes) // it fails only if the client has disconnected
		l.connections[c] = true
	}
	if state == http.StateClosed {
		delete(l.connections, c)
	}
}

func (l *Link) serve(w http.ResponseWriter, r *http.Request) {
	record, broken := l.record(r)
	if status := l.rejection(r); status != 0 {
		l.update(func() { record.Status = status })
		reject(w, r, status)
		return
	}
	proxy := httputil.ReverseProxy{
		Transport: l.transport, FlushInterval: -1, ErrorLog: slog.NewLogLogger(slog.DiscardHandler, slog.LevelError),
		Rewrite: func(p *httputil.ProxyRequest) {
			p.SetURL(l.target)
			p.Out.Host = p.In.Host
			p.Out.Header.Del("Expect") // the link itself responds with 100 Continue
			if p.Out.Body != nil {
				p.Out.Body = &body{ReadCloser: p.Out.Body, link: l, count: &record.Sent, broken: broken}
			}
		},
		ModifyResponse: func(resp *http.Response) error {
			l.update(func() { record.Status = resp.StatusCode })
			resp.Body = &body{ReadCloser: resp.Body, link: l, count: &record.Received, broken: broken}
			return nil
		},
		// A link has no error responses: the client sees only that its connection is closed.
		ErrorHandler: func(http.ResponseWriter, *http.Request, error) { panic(http.ErrAbortHandler) },
	}
	proxy.ServeHTTP(w, r)
}

func (l *Link) update(change func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	change()
}
