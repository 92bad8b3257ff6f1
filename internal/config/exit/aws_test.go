package exit_test

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/pkg/client"
)

// Lambda responds in its own format when it does not run the function, or the function fails. Only a throttled request
// is certain to have had no effect, so only that one is sent again without a guard.
func TestErrorsOfFunctionURL(t *testing.T) {
	t.Parallel()
	for status, c := range map[int]struct {
		body, hint string
		code       exit.Code
		requests   int
	}{
		http.StatusTooManyRequests:       {`{"Type":"User","message":"Rate Exceeded."}`, "apiConcurrency", exit.Unavailable, 2},
		http.StatusBadGateway:            {"Internal Server Error", "may have taken effect", exit.Unavailable, 1},
		http.StatusForbidden:             {`{"Message":"Forbidden"}`, "function URL, use --auth iam", exit.Failure, 1},
		http.StatusRequestEntityTooLarge: {`{"Message":"Request must be smaller than 6291456 bytes"}`, "6291456", exit.Usage, 1},
	} {
		requests := 0
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			requests++
			w.Header().Set("X-Amzn-Requestid", "from-lambda")
			w.WriteHeader(status)
			_, _ = io.WriteString(w, c.body)
		}))
		endpoint := server.URL + "/_aws/lambda-url/abc"
		api, err := client.New(endpoint, client.Options{Retry: client.RetryPolicy{Attempts: 2, MinDelay: time.Millisecond}})
		if err != nil {
			t.Fatal(err)
		}
		_, err = api.Produce(t.Context(), "orders", []client.Message{{Body: []byte("x")}}, client.Guard{})
		server.Close()
		if line := exit.Line(err, endpoint); exit.CodeOf(err) != c.code || !strings.Contains(line, c.hint) || requests != c.requests {
			t.Errorf("status %d: got exit code %d and %q after %d requests, want %+v", status, exit.CodeOf(err), line, requests, c)
		}
	}
}
