package proxy

import (
	"bytes"
	"net"
)

// trap describes the request at which a connection is cut.
type trap struct {
	request []byte
	// response is nil if the request must not reach the server.
	response []byte
}

// link is the state of one connection. Proxy.mu guards it.
type link struct {
	client, server net.Conn
	// awaited is set once a request has matched CutAfter. Responses are dropped from then on.
	awaited []byte
	// recent has the last bytes of each direction, so that a text is found even if it spans two reads.
	recent [directions][]byte
	// requested is set between a request and the first byte of its response.
	requested bool
	cut       bool
}

// CutBefore closes the next connection whose client sends the text request, before that text reaches the server. Other
// connections are not affected. The traffic must not be encrypted.
func (p *Proxy) CutBefore(request string) { p.set(func() { p.trap = &trap{request: []byte(request)} }) }

// CutAfter is like CutBefore, but forwards the request. It drops the responses, and closes the connection once they have
// contained the text response, which shows that the server has executed the request.
func (p *Proxy) CutAfter(request, response string) {
	p.set(func() { p.trap = &trap{request: []byte(request), response: []byte(response)} })
}

// Disarm cancels CutBefore or CutAfter, and reports whether it was still waiting for its request.
func (p *Proxy) Disarm() (waiting bool) {
	p.set(func() { waiting, p.trap = p.trap != nil, nil })
	return waiting
}

// RoundTrips returns how often a client has started to send, either on a new connection or after a response.
func (p *Proxy) RoundTrips() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.trips
}

// forwards inspects the next bytes of one direction, and reports whether they are to be forwarded.
func (p *Proxy) forwards(c *link, way Direction, data []byte) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if way == ToServer && !c.requested {
		p.trips++
	}
	c.requested = way == ToServer
	switch {
	case way == ToClient && c.awaited != nil:
		if c.contains(way, data, c.awaited) {
			c.close()
		}
		return false
	case way == ToServer && p.trap != nil && c.contains(way, data, p.trap.request):
		c.awaited, p.trap = p.trap.response, nil
		if c.awaited == nil {
			c.close()
		}
	}
	return !c.cut
}

func (c *link) contains(way Direction, data, text []byte) bool {
	c.recent[way] = append(c.recent[way], data...)
	seen := c.recent[way]
	c.recent[way] = seen[max(0, len(seen)-len(text)+1):]
	return bytes.Contains(seen, text)
}

func (c *link) close() {
	c.cut = true
	_, _ = c.client.Close(), c.server.Close() // they may be closed already
}
