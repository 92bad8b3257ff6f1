//go:build postgres

package postgres_test

import (
	"context"
	"net"
	"net/url"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/tests/support/proxy"
	"github.com/spillway-mq/spillway/tests/support/servers"
)

// closingHost is a host that closes each connection, and counts them.
func closingHost(t *testing.T) (address string, attempts *atomic.Int32) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = listener.Close() })
	attempts = new(atomic.Int32)
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			attempts.Add(1)
			_ = conn.Close()
		}
	}()
	return listener.Addr().String(), attempts
}

func TestLastGoodHostIsTriedFirst(t *testing.T) {
	dead, attempts := closingHost(t)
	var second *proxy.Proxy
	db := open(t, changeURL(t, servers.Database(t), func(u *url.URL) {
		second = proxy.New(t, u.Host)
		u.Host = dead + "," + second.Addr + "," + u.Host
	}))
	dial := func() {
		t.Helper()
		conn, err := db.Dial(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		_ = conn.Close(t.Context())
	}
	// The nested call needs a second connection of the pool.
	err := db.Read(t.Context(), "outer", func(ctx context.Context, _ *pgx.Conn) error {
		return db.Read(ctx, "inner", func(ctx context.Context, conn *pgx.Conn) error { return conn.Ping(ctx) })
	})
	if err != nil {
		t.Fatal(err)
	}
	dial()
	if attempts.Load() != 1 {
		t.Errorf("the dead host got %d connections, want only the first", attempts.Load())
	}

	second.Cut()
	dial() // the other hosts are still tried
}
