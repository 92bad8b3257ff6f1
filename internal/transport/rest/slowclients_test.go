package rest_test

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/memnet"
)

const (
	rawPost     = "POST %s HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%s"
	produceTo   = "/v1/topics/orders/messages"
	smallBudget = 2 << 20 // 1 MiB for each direction
)

func produceRequest(bodyBytes int) string {
	return `{"messages":[{"body":"` + strings.Repeat("x", bodyBytes) + `"}]}`
}

// post sends a request on a new connection, and does not wait for the response.
func post(s *memnet.Server, path, body string) net.Conn {
	conn := s.Dial()
	go func() { _, _ = fmt.Fprintf(conn, rawPost, path, len(body), body) }()
	synctest.Wait()
	return conn
}

func TestSlowReadersDoNotLockOutOtherClients(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		a := newAPI(t)
		for range 40 {
			a.Send("orders", produce.Message{Body: noise(t, 60_000)})
		}
		s := memnet.Serve(t, rest.New(a.Process.System, rest.Deps{BodyBytes: smallBudget}))
		const claim = `{"max_messages":100,"max_bytes":2000000}`
		start := time.Now()
		for range 5 {
			post(s, claims, claim) // never reads its response
		}
		wantEqual(t, "the producer's status", readStatus(t, bufio.NewReader(post(s, produceTo, produceRequest(900_000)))), http.StatusOK)
		resp, err := http.ReadResponse(bufio.NewReader(post(s, claims, claim)), nil)
		a.Must(err)
		var claimed struct{ Messages []wire.Message }
		a.Must(json.NewDecoder(resp.Body).Decode(&claimed))
		if len(claimed.Messages) == 0 || time.Since(start) != 0 {
			t.Errorf("the consumer got status %d and %d messages after %v, want messages at once", resp.StatusCode, len(claimed.Messages), time.Since(start))
		}
	})
}

// Four uploads fill the memory for request bodies. They are too fast for the deadlines, or have not reached them yet.
func TestSlowUploadsDoNotLockOutOtherProducers(t *testing.T) {
	for name, c := range map[string]struct{ size, sent, healthySize, lastStatus int }{
		"silent":           {250_000, 0, 400_000, http.StatusTooManyRequests},
		"slow":             {250_000, 200_000, 400_000, http.StatusTooManyRequests},
		"small and silent": {62_000, 0, 62_000, http.StatusOK}, // one rejection makes enough room
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				s := memnet.Serve(t, rest.New(newAPI(t).Process.System, rest.Deps{BodyBytes: smallBudget}))
				body := produceRequest(c.size)
				uploads := make([]net.Conn, 4)
				for i := range uploads {
					uploads[i] = s.Dial()
					_, _ = fmt.Fprintf(uploads[i], rawPost, produceTo, len(body), body[:c.sent])
					time.Sleep(time.Millisecond)
				}
				statuses := make([]chan int, len(uploads))
				for i, conn := range uploads {
					statuses[i] = make(chan int, 1)
					go func() {
						if resp, err := http.ReadResponse(bufio.NewReader(conn), nil); err == nil {
							_, _ = io.Copy(io.Discard, resp.Body)
							statuses[i] <- resp.StatusCode
						}
						close(statuses[i])
					}()
				}
				time.Sleep(3 * time.Second)
				for i := range uploads {
					wantEqual(t, "responses to a slow upload while nobody waits", len(statuses[i]), 0)
				}
				healthy := post(s, produceTo, produceRequest(c.healthySize))
				wantEqual(t, "the healthy producer's status", readStatus(t, bufio.NewReader(healthy)), http.StatusOK)
				for i, want := range []int{http.StatusOK, http.StatusOK, http.StatusTooManyRequests, c.lastStatus} {
					_, _ = io.WriteString(uploads[i], body[c.sent:])
					wantEqual(t, fmt.Sprint("the status of upload ", i), <-statuses[i], want)
				}
			})
		})
	}
}
