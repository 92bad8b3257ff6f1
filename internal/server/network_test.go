package server_test

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/tests/support/memnet"
)

// network connects servers and clients in memory, for tests in a synctest bubble.
type network struct {
	client *http.Client

	mu        sync.Mutex                  // guards listeners
	listeners map[string]*memnet.Listener // by address
}

func newNetwork(t *testing.T) *network {
	n := &network{listeners: make(map[string]*memnet.Listener)}
	// The client closes idle connections first. On a fake clock, a request could otherwise meet the server's idle timeout exactly.
	n.client = &http.Client{Transport: &http.Transport{DialContext: n.dial, IdleConnTimeout: 90 * time.Second}}
	t.Cleanup(n.client.CloseIdleConnections)
	return n
}

// listen returns a listener with an address of its own.
func (n *network) listen() net.Listener {
	n.mu.Lock()
	defer n.mu.Unlock()
	l := addressedListener{memnet.Listen(), &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 1 + len(n.listeners)}}
	n.listeners[l.addr.String()] = l.Listener
	return l
}

func (n *network) dial(ctx context.Context, protocol, address string) (net.Conn, error) {
	n.mu.Lock()
	l := n.listeners[address]
	n.mu.Unlock()
	if l == nil {
		return nil, fmt.Errorf("no listener has the address %s", address)
	}
	return l.DialContext(ctx, protocol, address)
}

type addressedListener struct {
	*memnet.Listener
	addr net.Addr
}

func (l addressedListener) Addr() net.Addr { return l.addr }
