package client_test

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// A server that exits after receiving a request may have applied it, even though it is unreachable afterwards.
func TestConnectionBreakAfterRequestIsOutcomeUnknown(t *testing.T) {
	var server *httptest.Server
	server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodPost {
			_, _ = io.WriteString(w, `{"name":"t"}`)
			return
		}
		_, _ = io.Copy(io.Discard, r.Body)
		_ = server.Listener.Close()
		conn, _, err := http.NewResponseController(w).Hijack()
		if err != nil {
			t.Error(err)
			return
		}
		_ = conn.Close()
	}))
	defer server.Close()
	c, err := client.New(server.URL, client.Options{Retry: client.RetryPolicy{Attempts: 1}})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if _, err := c.GetTopic(t.Context(), "t"); err != nil { // opens the connection that the next request reuses
		t.Fatal(err)
	}
	_, err = c.Produce(t.Context(), "t", []client.Message{{Body: []byte("x")}}, client.Guard{IdempotencyKey: "k"})
	if !queue.Is(err, queue.KindOutcomeUnknown) {
		t.Errorf("got %v, want an unknown outcome", err)
	}
}

// A response of undeclared length is read only up to its limit, whether or not it is an error.
func TestEndlessResponseIsReadUpToLimit(t *testing.T) {
	const enough = 64 << 20 // more than the limits plus all buffers in between
	for _, status := range []int{http.StatusOK, http.StatusBadRequest} {
		sent := make(chan int, 1)
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(status)
			n := 0
			for part := make([]byte, 1<<20); n < enough; n += len(part) {
				if _, err := w.Write(part); err != nil {
					break
				}
			}
			sent <- n
		}))
		c, err := client.New(server.URL, client.Options{Retry: client.RetryPolicy{Attempts: 1}})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := c.Document(t.Context()); err == nil {
			t.Errorf("status %d: got no error for an endless response", status)
		}
		if n := <-sent; n >= enough {
			t.Errorf("status %d: the client read the whole response, want it to stop at its limit", status)
		}
		c.Close()
		server.Close()
	}
}

func TestRequestThatTimesOutNeverReusesItsConnection_Slow(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		http2, byCaller bool
	}{
		"the default transport":     {},
		"HTTP/2":                    {http2: true},
		"HTTP/2, ended by a caller": {http2: true, byCaller: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			hung, last := make(chan *http.Request, 100), make(chan *http.Request, 100)
			server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path == "/v1/topics/hangs" {
					hung <- r
					<-r.Context().Done()
					return
				}
				last <- r
				_, _ = io.WriteString(w, `{"name":"t"}`)
			}))
			server.EnableHTTP2 = true
			server.StartTLS()
			defer server.Close()
			o := client.Options{Retry: client.RetryPolicy{Attempts: 1, AttemptTimeout: 300 * time.Millisecond}}
			if row.http2 {
				o.HTTPClient = server.Client()
			} else {
				o.TLS = server.Client().Transport.(*http.Transport).TLSClientConfig
			}
			limit := wait.Limit
			if row.byCaller {
				limit, o.Retry.AttemptTimeout = o.Retry.AttemptTimeout, limit
			}
			c := must(client.New(server.URL, o))(t)
			defer c.Close()
			wait.For(t, "a request that arrives and times out", func() bool {
				ctx, cancel := context.WithTimeout(t.Context(), limit)
				defer cancel()
				_, _ = c.GetTopic(ctx, "hangs")
				return len(hung) > 0
			})
			wait.NoError(t, "the next request", func() error {
				_, err := c.GetTopic(t.Context(), "t")
				return err
			})
			first, next := <-hung, <-last
			wantSame(t, "HTTP/2 and reuse", []bool{first.ProtoMajor == 2, first.RemoteAddr == next.RemoteAddr}, []bool{row.http2, row.byCaller})
		})
	}
}
