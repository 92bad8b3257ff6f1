package proxy

import (
	"bufio"
	"errors"
	"fmt"
	"net"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/tests/support/wait"
)

// echo starts a server that echoes each line.
func echo(t *testing.T) string {
	t.Helper()
	return echoWith(t, func(string) {})
}

// echoWith is like echo, but first passes each line to seen.
func echoWith(t *testing.T, seen func(line string)) string {
	t.Helper()
	l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go func() {
				defer func() { _ = c.Close() }()
				for lines := bufio.NewScanner(c); lines.Scan(); {
					seen(lines.Text())
					if _, err := fmt.Fprintln(c, lines.Text()); err != nil {
						return
					}
				}
			}()
		}
	}()
	return l.Addr().String()
}

// lineConn is a connection through a proxy.
type lineConn struct {
	net.Conn
	lines *bufio.Scanner
}

func dial(t *testing.T, p *Proxy) *lineConn {
	t.Helper()
	c, err := new(net.Dialer).DialContext(t.Context(), "tcp", p.Addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return &lineConn{c, bufio.NewScanner(c)}
}

func (c *lineConn) send(t *testing.T, text string) {
	t.Helper()
	if _, err := fmt.Fprintln(c, text); err != nil {
		t.Fatal(err)
	}
}

// receive waits for a line. It returns "" if the connection ended or nothing arrived.
//
//checks:realtime callers pass wait.Limit, or a short time in which they expect nothing to arrive
func (c *lineConn) receive(t *testing.T, within time.Duration) (string, error) {
	t.Helper()
	if err := c.SetReadDeadline(time.Now().Add(within)); err != nil {
		t.Fatal(err)
	}
	if c.lines.Scan() {
		return c.lines.Text(), nil
	}
	return "", c.lines.Err()
}

func TestForwardsTraffic(t *testing.T) {
	c := dial(t, New(t, echo(t)))
	for _, text := range []string{"one", "two"} {
		c.send(t, text)
		if got, err := c.receive(t, wait.Limit); got != text {
			t.Fatalf("received %q, %v", got, err)
		}
	}
}

// TestHold checks that stalled bytes arrive after Heal.
func TestHold(t *testing.T) {
	for _, way := range []Direction{ToServer, ToClient} {
		p := New(t, echo(t))
		c := dial(t, p)
		c.send(t, "before")
		if got, err := c.receive(t, wait.Limit); got != "before" {
			t.Fatalf("received %q, %v", got, err)
		}
		p.Stall(way)
		c.send(t, "held")
		if got, err := c.receive(t, 100*time.Millisecond); got != "" || !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatalf("direction %d is held, but received %q, %v", way, got, err)
		}
		p.Heal()
		c.lines = bufio.NewScanner(c) // a Scanner stops after its first error
		if got, err := c.receive(t, wait.Limit); got != "held" {
			t.Fatalf("way %d: heard %q, %v", way, got, err)
		}
	}
}

// TestCut checks that Cut closes existing and new connections, and that connections work again after Heal.
func TestCut(t *testing.T) {
	p := New(t, echo(t))
	old := dial(t, p)
	old.send(t, "before")
	if got, err := old.receive(t, wait.Limit); got != "before" {
		t.Fatalf("received %q, %v", got, err)
	}
	p.Cut()
	if got, err := old.receive(t, wait.Limit); got != "" || errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("a cut connection lasts: %q, %v", got, err)
	}
	if got, err := dial(t, p).receive(t, wait.Limit); got != "" || errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("a new connection lasts: %q, %v", got, err)
	}
	p.Heal()
	c := dial(t, p)
	c.send(t, "after")
	if got, err := c.receive(t, wait.Limit); got != "after" {
		t.Errorf("received %q, %v", got, err)
	}
}

// TestCutAtRequest checks that only the matching request fails, and that only CutAfter lets it reach the server.
func TestCutAtRequest(t *testing.T) {
	for _, after := range []bool{false, true} {
		var executed atomic.Int32
		p := New(t, echoWith(t, func(line string) {
			if line == "commit" {
				executed.Add(1)
			}
		}))
		c, other := dial(t, p), dial(t, p)
		p.CutBefore("commit")
		if after {
			p.CutAfter("commit", "commit")
		}
		c.send(t, "begin")
		if got, err := c.receive(t, wait.Limit); got != "begin" {
			t.Fatalf("received %q, %v", got, err)
		}
		c.send(t, "commit")
		if got, err := c.receive(t, wait.Limit); got != "" || errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("after %v: received %q, %v, want a closed connection", after, got, err)
		}
		if waiting := p.Disarm(); waiting || (executed.Load() == 1) != after {
			t.Errorf("after %v: the server got the request %d times; still waiting: %v", after, executed.Load(), waiting)
		}
		other.send(t, "commit")
		if got, err := other.receive(t, wait.Limit); got != "commit" || p.RoundTrips() != 3 {
			t.Errorf("another connection received %q, %v, after %d round trips, want 3", got, err, p.RoundTrips())
		}
	}
}
