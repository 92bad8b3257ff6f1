package rest_test

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/memnet"
)

const stallTimeout = 200 * time.Millisecond

// dialTCP starts a server with a short stall timeout and opens a TCP connection to it.
func dialTCP(t *testing.T, a *api) net.Conn {
	t.Helper()
	s := httptest.NewServer(rest.New(a.Process.System, rest.Deps{StallTimeout: stallTimeout}))
	t.Cleanup(s.Close)
	conn, err := net.Dial("tcp", s.Listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	if err := conn.SetDeadline(time.Now().Add(20 * time.Second)); err != nil {
		t.Fatal(err)
	}
	return conn
}

// A body that stops or trickles does not hold a goroutine forever.
func TestStalledBodyIsDisconnected_Slow(t *testing.T) {
	for name, path := range map[string]string{
		"read": "/v1/topics/orders/messages", "not read": "/v1/nothing",
	} {
		for _, trickles := range []bool{false, true} {
			conn := dialTCP(t, newAPI(t))
			begin := time.Now()
			_, _ = fmt.Fprintf(conn, "POST %s HTTP/1.1\r\nHost: x\r\nContent-Length: 100000\r\n\r\n{", path)
			stop := make(chan struct{})
			if trickles {
				go func() {
					for {
						select {
						case <-stop:
							return
						case <-time.After(20 * time.Millisecond):
							_, _ = conn.Write([]byte(" "))
						}
					}
				}()
			}
			received, _ := io.ReadAll(conn) // a reset also counts as closed
			close(stop)
			if took := time.Since(begin); took > 10*time.Second {
				t.Errorf("%s, trickles %v: the connection stayed open for %v", name, trickles, took)
			}
			if strings.HasPrefix(string(received), "HTTP/1.1 5") {
				t.Errorf("%s: got %s, want no server error", name, received)
			}
		}
	}
}

// A connection still serves requests, long polls included, after the stall timeout of earlier requests has passed.
func TestDeadlinesEndWithTheirRequest(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		a := newSystem(t)
		a.CreateTopic("orders", topics.Config{})
		a.CreateTopic("idle", topics.Config{})
		a.Subscribe("idle", "billing", topics.SubscriptionConfig{})
		conn := memnet.Serve(t, rest.New(a.Process.System, rest.Deps{StallTimeout: stallTimeout})).Dial()
		in := bufio.NewReader(conn)
		for i := range 3 {
			for path, body := range map[string]string{
				"/v1/topics/orders/messages":                   `{"messages":[{}]}`,
				"/v1/topics/idle/subscriptions/billing/claims": `{"wait":0.5}`, // longer than the stall timeout
			} {
				_, _ = fmt.Fprintf(conn, "POST %s HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: %d\r\n\r\n", path, len(body))
				if line, err := in.ReadString('\n'); err != nil || line != "HTTP/1.1 100 Continue\r\n" {
					t.Fatalf("%d %s: got %q, %v, want 100 Continue", i, path, line, err)
				}
				_, _ = in.ReadString('\n')
				_, _ = io.WriteString(conn, body)
				if status := readStatus(t, in); status != http.StatusOK {
					t.Errorf("%d %s: got %d, want 200", i, path, status)
				}
				time.Sleep(2 * stallTimeout)
			}
		}
	})
}

// A client that sends a large body slowly loses its memory to a request that waits for it.
func TestSlowBodyYieldsItsMemory(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		const request = "POST /v1/topics/orders/messages HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%s"
		d := rest.Deps{StallTimeout: stallTimeout, BodyBytes: 1 << 20}
		s := memnet.Serve(t, rest.New(newAPI(t).Process.System, d))
		slow := s.Dial()
		const sent = 64 << 10 // extends the deadline by 8 s, or by 1 s while another request waits
		_, _ = fmt.Fprintf(slow, request, d.BodyBytes, strings.Repeat(" ", sent))
		go func() { _, _ = io.Copy(io.Discard, slow) }()
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			for {
				if _, err := slow.Write([]byte(" ")); err != nil {
					return
				}
				time.Sleep(20 * time.Millisecond)
			}
		}()
		select {
		case <-ended:
			t.Fatal("the slow client was disconnected although no request was waiting")
		case <-time.After(3 * time.Second):
		}
		waiting, began := s.Dial(), time.Now()
		body := `{"messages":[{"body":"` + strings.Repeat("x", int(d.BodyBytes)) + `"}]}`
		_, _ = fmt.Fprintf(waiting, request, len(body), body)
		if status, took := readStatus(t, bufio.NewReader(waiting)), time.Since(began); status != http.StatusOK || took > time.Second {
			t.Errorf("the waiting request: got %d after %v, want 200 within a second", status, took)
		}
		<-ended
	})
}

func TestClaimIsReleasedIfClientStopsReading(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		a := newAPI(t) // its clock stands still, so the claim cannot expire
		a.Send("orders", produce.Message{Body: noise(t, 512<<10)})
		conn := memnet.Serve(t, rest.New(a.Process.System, rest.Deps{StallTimeout: stallTimeout})).Dial()
		_, _ = fmt.Fprint(conn, "POST "+claims+" HTTP/1.1\r\nHost: x\r\n\r\n")
		a.Must(conn.Read(make([]byte, 1)))
		wantEqual(t, "in flight while the client reads", get[wire.Subscription](t, a, billing).Status.InFlight, 1)
		time.Sleep(2 * stallTimeout)
		wantEqual(t, "in flight after the client has stopped", get[wire.Subscription](t, a, billing).Status.InFlight, 0)
		a.wantUndelivered(t, 0)
	})
}

// readStatus reads a whole response and returns its status.
func readStatus(t *testing.T, in *bufio.Reader) int {
	t.Helper()
	resp, err := http.ReadResponse(in, nil)
	if err != nil {
		t.Fatal(err)
	}
	_, _ = io.Copy(io.Discard, resp.Body)
	_ = resp.Body.Close()
	return resp.StatusCode
}
