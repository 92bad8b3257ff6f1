package consoleproxy_test

import (
	"encoding/json"
	"io"
	"net"
	"net/http"
	"testing"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/consoleproxy"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// resetAfter returns an API that reads the request, sends the beginning of a response, and resets the connection.
func resetAfter(t *testing.T, beginning string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		conn, _, err := http.NewResponseController(w).Hijack()
		if err != nil {
			t.Error(err)
			return
		}
		_, _ = io.WriteString(conn, beginning)
		if err := conn.(*net.TCPConn).SetLinger(0); err != nil { // makes Close send a reset
			t.Error(err)
		}
		_ = conn.Close()
	}
}

// Like a refused connection and unlike a clean close, a reset is a *net.OpError. But the server has the request by then.
func TestConnectionResetAfterTheRequestWasSent(t *testing.T) {
	for _, c := range []struct {
		name, request, beginning string
		code                     queue.Code
	}{
		{"a change", "POST /v1/topics/t/purge", "", queue.CodeOutcomeUnknown},
		{"a change with a body", `POST /v1/topics/t/messages {"messages": []}`, "", queue.CodeOutcomeUnknown},
		{"a change whose response has begun", "POST /v1/topics/t/purge", "HTTP/1.1 200 OK\r\n", queue.CodeOutcomeUnknown},
		{"a read", "GET /v1/topics", "", queue.CodeUnavailable},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := newFixture(t, consoleproxy.Options{}, resetAfter(t, c.beginning))
			response := f.call(c.request).Body
			var got wire.ErrorAnswer
			if err := json.Unmarshal(response.Bytes(), &got); err != nil || got.Error.Code != c.code {
				t.Errorf("got %s, want the code %s", response, c.code)
			}
			if n := len(f.forwarded()); n != 1 {
				t.Errorf("the API received %d requests, want 1", n)
			}
		})
	}
}
