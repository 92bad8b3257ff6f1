// Package proxy is a loopback TCP proxy that simulates network partitions between a client and a server.
//
// A stalled direction accepts bytes and forwards them after Heal, as TCP does after a partition, so a request may
// arrive long after its client gave up. A cut closes all open connections, and every new one until Heal. The bytes of a
// connection stay in order, and only a cut loses any. A proxy stops when its test ends.
//
// CutBefore and CutAfter fail a single request, which they recognize by its bytes. To fail HTTP requests to AWS, see
// functions/internal/cloudtest and localstack-tests.
package proxy

import (
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"sync"
	"testing"
)

// Direction is one direction of traffic, across all connections.
type Direction int

// The directions.
const (
	ToServer Direction = iota
	ToClient
	directions
)

// Proxy forwards connections to a server. It is safe for concurrent use.
type Proxy struct {
	// Addr is the proxy's listen address.
	Addr string

	accept net.Listener
	ends   sync.WaitGroup

	mu      sync.Mutex // guards what follows
	change  *sync.Cond // signals a change of the fields below
	targets []string   // the first one gets the next connection
	stalled [directions]bool
	cut     bool
	closed  bool
	trap    *trap
	trips   int
	open    map[net.Conn]bool
}

// New starts a proxy to the address target. It stops when the test ends.
func New(t testing.TB, target string) *Proxy {
	t.Helper()
	l, err := new(net.ListenConfig).Listen(context.Background(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	p := &Proxy{Addr: l.Addr().String(), targets: []string{target}, accept: l, open: make(map[net.Conn]bool)}
	p.change = sync.NewCond(&p.mu)
	p.ends.Go(p.serve)
	t.Cleanup(func() {
		p.set(func() { p.closed = true })
		_ = l.Close()
		p.ends.Wait()
	})
	return p
}

// Redirect sends new connections to the given addresses in turn, as a change of a DNS name does. Open connections stay.
func (p *Proxy) Redirect(targets ...string) { p.set(func() { p.targets = targets }) }

func (p *Proxy) nextTarget() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	target := p.targets[0]
	p.targets = slices.Concat(p.targets[1:], p.targets[:1])
	return target
}

// Stall holds back traffic in the given directions until Heal.
func (p *Proxy) Stall(which ...Direction) {
	p.set(func() {
		for _, w := range which {
			p.stalled[w] = true
		}
	})
}

// Cut closes all connections, and each new one, until Heal.
func (p *Proxy) Cut() { p.set(func() { p.cut = true }) }

// Heal resumes forwarding, starting with the bytes that were held back.
func (p *Proxy) Heal() { p.set(func() { p.cut, p.stalled = false, [directions]bool{} }) }

func (p *Proxy) set(change func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	change()
	if p.cut || p.closed {
		for c := range p.open {
			_ = c.Close() // it may be closed already
		}
	}
	p.change.Broadcast()
}

func (p *Proxy) serve() {
	for {
		client, err := p.accept.Accept()
		if err != nil {
			return // the test is over
		}
		p.ends.Go(func() { p.join(client) })
	}
}

// join forwards one connection until both of its directions have ended.
func (p *Proxy) join(client net.Conn) {
	server, err := new(net.Dialer).DialContext(context.Background(), "tcp", p.nextTarget())
	if err != nil {
		_ = client.Close()
		return
	}
	p.mu.Lock()
	p.open[client], p.open[server] = true, true
	refused := p.cut || p.closed
	p.mu.Unlock()
	if !refused {
		var both sync.WaitGroup
		c := &link{client: client, server: server}
		both.Go(func() { p.pass(ToServer, server, client, c) })
		both.Go(func() { p.pass(ToClient, client, server, c) })
		both.Wait()
	}
	p.mu.Lock()
	delete(p.open, client)
	delete(p.open, server)
	p.mu.Unlock()
	_, _ = client.Close(), server.Close() // they may be closed already
}

// pass forwards the bytes and the EOF of one direction. Bytes read before or during a stall are forwarded when it ends,
// even if the sender has disconnected.
func (p *Proxy) pass(way Direction, to, from net.Conn, c *link) {
	buf := make([]byte, 64<<10)
	for {
		n, err := from.Read(buf)
		if !p.wait(way) {
			return
		}
		if n > 0 && p.forwards(c, way, buf[:n]) {
			if _, werr := to.Write(buf[:n]); werr != nil {
				_ = from.Close()
				return
			}
		}
		if err != nil {
			if c, ok := to.(*net.TCPConn); ok && errors.Is(err, io.EOF) {
				_ = c.CloseWrite() // it may be closed already
				return
			}
			_ = to.Close()
			return
		}
	}
}

// wait blocks while the direction is stalled. It returns false if the connection is cut.
func (p *Proxy) wait(way Direction) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	for p.stalled[way] && !p.cut && !p.closed {
		p.change.Wait()
	}
	return !p.cut && !p.closed
}
