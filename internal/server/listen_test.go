package server

import (
	"errors"
	"net"
	"testing"
	"testing/synctest"

	"github.com/spillway-mq/spillway/tests/support/memnet"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// Connections beyond the limit wait, and are accepted as others close.
func TestConnectionsBeyondTheLimitWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const clients = 4
		inner := memnet.Listen()
		l := newLimitListener(inner, 2)
		accepted, ended := make(chan net.Conn, clients), make(chan error, 1)
		go func() {
			for {
				conn, err := l.Accept()
				if err != nil {
					ended <- err
					return
				}
				accepted <- conn
			}
		}()
		for range clients {
			go func() { _, _ = inner.DialContext(t.Context(), "", "") }() // the last one is refused
		}
		synctest.Wait()
		if len(accepted) != 2 {
			t.Fatalf("accepted %d connections with a limit of two", len(accepted))
		}
		first, second := <-accepted, <-accepted
		for range 2 { // closing twice frees one slot
			_ = first.Close()
		}
		synctest.Wait()
		if len(accepted) != 1 {
			t.Fatalf("accepted %d more connections after one was closed, want 1", len(accepted))
		}
		third := <-accepted
		if err := l.Close(); err != nil {
			t.Fatal(err)
		}
		if err := wait.Receive(t, "Accept to return after Close", ended); !errors.Is(err, net.ErrClosed) {
			t.Error(err)
		}
		_, _ = second.Close(), third.Close()
	})
	if n := maxOpenFiles(); n < 0 {
		t.Error(n)
	}
}
