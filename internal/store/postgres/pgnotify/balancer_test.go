//go:build postgres

package pgnotify_test

import (
	"encoding/binary"
	"io"
	"net"
	"net/url"
	"sync/atomic"
	"testing"
)

// balancer is a proxy that passes each connection to the next of its servers, and can drop their notifications.
type balancer struct {
	url                string
	dropsNotifications atomic.Bool
}

// newBalancer takes URLs that differ only in their hosts, and disable TLS.
func newBalancer(t *testing.T, databaseURLs ...string) *balancer {
	t.Helper()
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = listener.Close() })
	b := new(balancer)
	var hosts []string
	for _, databaseURL := range databaseURLs {
		u, err := url.Parse(databaseURL)
		if err != nil {
			t.Fatal(err)
		}
		hosts = append(hosts, u.Host)
		u.Host = listener.Addr().String()
		b.url = u.String()
	}
	go func() {
		for i := 0; ; i++ {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			go func() {
				if server, err := new(net.Dialer).DialContext(t.Context(), "tcp", hosts[i%len(hosts)]); err == nil {
					b.forward(client, server)
				}
				_ = client.Close()
			}()
		}
	}()
	return b
}

// forward returns when either side has closed its connection.
func (b *balancer) forward(client, server net.Conn) {
	go func() {
		_, _ = io.Copy(server, client)
		_ = server.Close()
	}()
	const notificationResponse = 'A'
	for {
		var header [5]byte // the message's type, and its length without the type
		if _, err := io.ReadFull(server, header[:]); err != nil {
			return
		}
		var to io.Writer = client
		if header[0] == notificationResponse && b.dropsNotifications.Load() {
			to = io.Discard
		}
		_, _ = to.Write(header[:]) // a broken connection also fails the next read
		_, _ = io.CopyN(to, server, int64(binary.BigEndian.Uint32(header[1:]))-4)
	}
}
