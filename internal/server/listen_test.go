package server

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/memnet"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// Connections beyond the limit wait, and are accepted as others close.
func TestConnectionsBeyondTheLimitWait(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		const clients = 4
		inner := memnet.Listen()
		l := newLimitListener(inner, 2, slog.New(slog.DiscardHandler))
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

// limitedServer is an HTTP server with a limit of three connections. The path /slow responds after a minute.
type limitedServer struct {
	t     *testing.T
	inner *memnet.Listener
	log   bytes.Buffer
}

func newLimitedServer(t *testing.T) *limitedServer {
	l := &limitedServer{t: t, inner: memnet.Listen()}
	s := &Server{connections: newLimitListener(l.inner, 3, slog.New(slog.NewTextHandler(&l.log, nil)))}
	server := s.newHTTPServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/slow" {
			time.Sleep(time.Minute)
		}
	}), slog.New(slog.DiscardHandler))
	go func() { _ = server.Serve(s.connections) }()
	t.Cleanup(func() { _ = server.Close() })
	return l
}

func (l *limitedServer) dial() net.Conn {
	conn, err := l.inner.DialContext(l.t.Context(), "", "")
	if err != nil {
		l.t.Fatal(err)
	}
	synctest.Wait()
	return conn
}

func requestOn(conn net.Conn, path string) (*http.Response, error) {
	if _, err := io.WriteString(conn, "GET "+path+" HTTP/1.1\r\nHost: x\r\n\r\n"); err != nil {
		return nil, err
	}
	return http.ReadResponse(bufio.NewReader(conn), nil)
}

func TestNewConnectionReplacesLongestIdleOne(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		l := newLimitedServer(t)
		served := func(conn net.Conn, path string) bool { _, err := requestOn(conn, path); return err == nil }
		busy, recent, oldest := l.dial(), l.dial(), l.dial()
		slow := make(chan bool, 1)
		go func() { slow <- served(busy, "/slow") }()
		for _, conn := range []net.Conn{oldest, recent} {
			served(conn, "/")
			time.Sleep(minIdle)
		}

		start, silent := time.Now(), l.dial()
		if served(oldest, "/") || !served(recent, "/") {
			t.Error("the connection that was closed is not the longest idle one")
		}
		// Both idle connections are fresh now. The one that never sent a request came first.
		if !served(l.dial(), "/") || time.Since(start) != minIdle || served(silent, "/") {
			t.Errorf("after %v: want the new connection to replace the silent one after %v", time.Since(start), minIdle)
		}
		if !<-slow {
			t.Error("a request in progress was aborted")
		}
		if n := strings.Count(l.log.String(), "max_connections=3"); n != 1 {
			t.Errorf("got %d warnings, want 1:\n%s", n, &l.log)
		}
	})
}

// Connections that are never idle for long give way after a response, so that none of their requests fails.
func TestBusyConnectionsGiveWayToNewOne(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		l := newLimitedServer(t)
		start, busy := time.Now(), l.dial()
		_, _ = l.dial(), l.dial()
		waiting := l.dial()
		if resp, err := requestOn(busy, "/"); err != nil || !resp.Close {
			t.Fatalf("got %+v, %v; want a response that closes the connection", resp, err)
		}
		if resp, err := requestOn(waiting, "/"); err != nil || resp.Close || time.Since(start) != 0 {
			t.Errorf("got %+v, %v after %v; want a response at once, and keep-alive", resp, err, time.Since(start))
		}
	})
}
