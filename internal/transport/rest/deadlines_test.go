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

	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// dialImpatient opens a connection to a server with a short stall timeout.
func dialImpatient(t *testing.T, a *api) net.Conn {
	t.Helper()
	s := httptest.NewServer(rest.New(a.Process.System, rest.Deps{StallTimeout: 200 * time.Millisecond}))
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
			conn := dialImpatient(t, newAPI(t))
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
	a := newSystem(t)
	a.CreateTopic("orders", topics.Config{})
	a.CreateTopic("idle", topics.Config{})
	a.Subscribe("idle", "billing", topics.SubscriptionConfig{})
	conn := dialImpatient(t, a)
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
			resp, err := http.ReadResponse(in, nil)
			if err != nil {
				t.Fatalf("%d %s: %v", i, path, err)
			}
			_, _ = io.Copy(io.Discard, resp.Body)
			_ = resp.Body.Close()
			if resp.StatusCode != http.StatusOK {
				t.Errorf("%d %s: got %d, want 200", i, path, resp.StatusCode)
			}
			time.Sleep(300 * time.Millisecond)
		}
	}
}

// A client that sends a large body slowly loses its memory to a request that waits for it.
func TestSlowBodyYieldsItsMemory(t *testing.T) {
	d := rest.Deps{StallTimeout: 200 * time.Millisecond, BodyBytes: 1 << 20}
	s := httptest.NewServer(rest.New(newAPI(t).Process.System, d))
	defer s.Close()
	conn, err := net.Dial("tcp", s.Listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close() }()
	const sent = 64 << 10 // buys 8 s if no request waits, and 1 s otherwise
	_, _ = fmt.Fprintf(conn, "POST /v1/topics/orders/messages HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%s", d.BodyBytes, strings.Repeat(" ", sent))
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for {
			if _, err := conn.Write([]byte(" ")); err != nil {
				return
			}
			time.Sleep(20 * time.Millisecond)
		}
	}()
	time.Sleep(300 * time.Millisecond)
	select {
	case <-ended:
		t.Fatal("the slow client was disconnected although no request was waiting")
	default:
	}
	body := `{"messages":[{"body":"` + strings.Repeat("x", int(d.BodyBytes)) + `"}]}`
	resp, err := http.Post(s.URL+"/v1/topics/orders/messages", "application/json", strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	_ = resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		t.Errorf("the waiting request: got %d, want 200", resp.StatusCode)
	}
	<-ended
}

func TestClaimIsReleasedIfClientStopsReading(t *testing.T) {
	a := newAPI(t)
	a.ok(t, nil, "PATCH", orders, `{"max_message_bytes":8388608}`)
	a.Send("orders", produce.Message{Body: noise(8 << 20)})
	conn := dialImpatient(t, a)
	_, _ = fmt.Fprint(conn, "POST "+claims+" HTTP/1.1\r\nHost: x\r\n\r\n")
	a.Must(conn.Read(make([]byte, 1))) // the message is claimed by now
	// The fixture's clock stands still, so the claim cannot expire.
	for deadline := time.Now().Add(10 * time.Second); get[wire.Subscription](t, a, billing).Status.InFlight > 0; {
		if time.Now().After(deadline) {
			t.Fatal("the message is still claimed by a client that does not read it")
		}
		time.Sleep(10 * time.Millisecond)
	}
	a.wantUndelivered(t, 0)
}
