package host_test

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-lambda-go/events"

	"github.com/spillway-mq/spillway/functions/internal/cloudtest"
	"github.com/spillway-mq/spillway/functions/internal/host"
	"github.com/spillway-mq/spillway/pkg/httpapi"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// routed returns API Gateway's event for a route. The prefix front appears only in the raw path.
func routed(method, pattern, front string, names map[string]string, body string) events.APIGatewayV2HTTPRequest {
	path := front + pattern
	for name, value := range names {
		path = strings.ReplaceAll(path, "{"+name+"}", value)
	}
	e := event(method, path, body, nil)
	e.RouteKey, e.PathParameters = method+" "+pattern, names
	return e
}

// API Gateway decodes /v1/topics/orders%23old to /v1/topics/orders#old, and orders%2Fsegments to two path segments.
// Neither may reach a different topic or route than the caller named.
func TestNamesAreDecoded(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		h, _ := newHost(t)
		call(t, h, event("PUT", "/v1/topics/orders", `{}`, nil))
		call(t, h, event("PUT", "/v1/topics/orders/subscriptions/billing", `{}`, nil))
		for _, name := range []string{
			"orders#old", "orders?old", "orders old", "100%", "\x00", "λ", "", "..",
			"orders/subscriptions/billing", "x/v1/topics/orders", "../topics/orders", "orders%2Fsubscriptions%2Fbilling",
		} {
			for _, front := range []string{"", "/queue"} {
				e := routed("DELETE", "/v1/topics/{topic}", front, map[string]string{"topic": name}, "")
				if a := call(t, h, e); a.StatusCode != http.StatusBadRequest && a.StatusCode != http.StatusNotFound || errorOf(a).Code == "" {
					t.Errorf("%q: %d %s", name, a.StatusCode, a.Body)
				}
			}
		}
		if a := call(t, h, event("GET", "/v1/topics/orders/subscriptions/billing", "", nil)); a.StatusCode != http.StatusOK {
			t.Errorf("after all that: %d %s", a.StatusCode, a.Body)
		}
	})
}

// Every request must have the same result behind a custom domain's base path or a named stage as without one.
func TestPathPrefixIsIgnored(t *testing.T) {
	faketime.Test(t, testPathPrefix) // some calls outlast the caches of other processes
}

func testPathPrefix(t *testing.T) {
	names := map[string]string{
		"topic": "orders", "subscription": "billing", "segment": "0000000000000000", "id": "x",
	}
	outcomes := func(front string) (all []string) {
		h, _ := newHost(t)
		call(t, h, event("PUT", "/v1/topics/orders", `{}`, nil))
		call(t, h, event("PUT", "/v1/topics/orders/subscriptions/billing", `{}`, nil))
		for _, r := range httpapi.Routes() {
			if r.Function == "" || r.Method == "DELETE" && r.Pattern == "/v1/topics/{topic}" {
				continue // no function serves it, or it would break the later requests
			}
			a := call(t, h, routed(r.Method, r.Pattern, front, names, `{}`))
			all = append(all, fmt.Sprintf("%s %s: %d %s", r.Method, r.Pattern, a.StatusCode, errorOf(a).Code))
		}
		return all
	}
	want := outcomes("")
	for _, front := range []string{"/queue", "/queue/eu", "/v1", "/v1/topics"} {
		if got := outcomes(front); !slices.Equal(got, want) {
			t.Errorf("behind %s:\n%q\nwithout:\n%q", front, got, want)
		}
	}
	if !slices.Contains(want, "GET /v1/topics/{topic}/subscriptions/{subscription}: 200 ") {
		t.Errorf("no call works: %q", want)
	}
}

// API Gateway passes a binary body in base64.
func TestRawBodyThroughGateway(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		h, _ := newHost(t)
		call(t, h, event("PUT", "/v1/topics/t", `{}`, nil))
		e := routed("POST", "/v1/topics/{topic}/raw", "/stage", map[string]string{"topic": "t"}, "AP8=")
		e.IsBase64Encoded, e.RawQueryString = true, "key_header=X-Bucket&headers=X-Event"
		e.Headers = map[string]string{"content-type": "image/png", "x-bucket": "photos", "x-event": "put, copy"}
		if a := call(t, h, e); a.StatusCode != http.StatusOK {
			t.Fatalf("%d %s", a.StatusCode, a.Body)
		}
		stored := call(t, h, event("GET", "/v1/topics/t/messages", "", nil)).Body
		for _, want := range []string{`"body_base64":"AP8="`, `"key":"photos"`, `"content-type":"image/png"`, `"x-event":"put, copy"`} {
			if !strings.Contains(stored, want) {
				t.Errorf("got %s, want %s", stored, want)
			}
		}
	})
}

// An idempotency key must not be split at commas.
func TestHeaderWithComma(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		h, _ := newHost(t)
		call(t, h, event("PUT", "/v1/topics/t", `{}`, nil))
		ids := map[string]bool{}
		for _, key := range []string{"order 1,a", "order 1, a", "order 1,b", "order 1,a"} {
			a := call(t, h, event("POST", "/v1/topics/t/messages", `{"messages":[{"body":"x"}]}`, map[string]string{"idempotency-key": key}))
			id, e := outcome(a)
			if id == "" {
				t.Fatalf("%q: %d %+v", key, a.StatusCode, e)
			}
			ids[id] = true
		}
		if len(ids) != 3 {
			t.Errorf("%d messages of 3 keys", len(ids))
		}
	})
}

// claimAll claims all messages and returns their number. Each response must fit Lambda's limit, and each message must
// be on its first delivery.
func claimAll(t *testing.T, h *host.API) (n int) {
	t.Helper()
	for {
		a := call(t, h, event("POST", "/v1/topics/t/subscriptions/s/claims", `{"max_messages":10000,"visibility_timeout":600}`, nil))
		var payload bytes.Buffer
		enc := json.NewEncoder(&payload) // as Lambda's library has it
		enc.SetEscapeHTML(false)
		if err := enc.Encode(a); err != nil || payload.Len() > 6<<20 {
			t.Fatalf("%d bytes, %v", payload.Len(), err)
		}
		body := []byte(a.Body)
		if a.IsBase64Encoded {
			body, _ = base64.StdEncoding.DecodeString(a.Body)
		}
		var out struct{ Messages []struct{ Attempt int } }
		if err := json.Unmarshal(body, &out); err != nil || a.StatusCode != http.StatusOK {
			t.Fatalf("%d, %v: %.300s", a.StatusCode, err, body)
		}
		if len(out.Messages) == 0 {
			return n
		}
		for _, m := range out.Messages {
			if m.Attempt != 1 {
				t.Fatalf("delivery %d", m.Attempt)
			}
		}
		n += len(out.Messages)
	}
}

// Lambda fails an invocation whose response exceeds 6 MB, and by then the messages are already claimed.
func TestResponseWithEscapedBodiesFitsLambdaLimit(t *testing.T) {
	testResponsesFitLambdaLimit(t, strings.Repeat("\x01", 600_000), 2, 1)
}

func TestResponsesFitLambdaLimit_Slow(t *testing.T) {
	for name, c := range map[string]struct {
		body            string
		calls, messages int
	}{
		"many small ones":    {strings.Repeat("x", 300), 1, 10_000},
		"quotes":             {strings.Repeat(`"`, 700_000), 6, 1},
		"control characters": {strings.Repeat("\x01", 1_000_000), 2, 1},
	} {
		t.Run(name, func(t *testing.T) { testResponsesFitLambdaLimit(t, c.body, c.calls, c.messages) })
	}
}

// testResponsesFitLambdaLimit produces the given number of messages in each of several calls, and claims them all.
func testResponsesFitLambdaLimit(t *testing.T, body string, calls, messages int) {
	faketime.Test(t, func(t *testing.T) {
		h, _ := newHost(t)
		call(t, h, event("PUT", "/v1/topics/t", `{}`, nil))
		call(t, h, event("PUT", "/v1/topics/t/subscriptions/s", `{}`, nil))
		type message struct {
			Body string `json:"body"`
		}
		given, err := json.Marshal(map[string]any{"messages": slices.Repeat([]message{{body}}, messages)})
		if err != nil {
			t.Fatal(err)
		}
		for range calls {
			if a := call(t, h, event("POST", "/v1/topics/t/messages", string(given), nil)); a.StatusCode != http.StatusOK {
				t.Fatalf("produce: %d %.300s", a.StatusCode, a.Body)
			}
		}
		if n := claimAll(t, h); n != calls*messages {
			t.Errorf("%d messages, want %d", n, calls*messages)
		}
	})
}

// Compressed bodies are binary, so they pass through API Gateway as base64 in both directions.
func TestCompressed(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		h, _ := newHost(t)
		call(t, h, event("PUT", "/v1/topics/t", `{}`, nil))
		var body bytes.Buffer
		zip := gzip.NewWriter(&body)
		if _, err := fmt.Fprintf(zip, `{"messages":[{}%s]}`, strings.Repeat(",{}", 99)); err != nil || zip.Close() != nil {
			t.Fatal(err)
		}
		e := event("POST", "/v1/topics/t/messages", base64.StdEncoding.EncodeToString(body.Bytes()),
			map[string]string{"content-encoding": "gzip", "accept-encoding": "gzip, deflate"})
		e.IsBase64Encoded = true
		a := call(t, h, e)
		if a.StatusCode != http.StatusOK || a.Headers["Content-Encoding"] != "gzip" || !a.IsBase64Encoded {
			t.Fatalf("%d %v %.300s", a.StatusCode, a.Headers, a.Body)
		}
		var out struct{ Results []struct{ ID string } }
		unzip, err := gzip.NewReader(base64.NewDecoder(base64.StdEncoding, strings.NewReader(a.Body)))
		if err == nil {
			err = json.NewDecoder(unzip).Decode(&out)
		}
		if err != nil || len(out.Results) != 100 || out.Results[99].ID == "" {
			t.Errorf("%d results: %v", len(out.Results), err)
		}
	})
}

// The leader's Lambda timeout is longer than API Gateway's.
func TestRespondsBeforeGatewayTimeout(t *testing.T) {
	simulated(t, func(r *fixture) {
		r.Dynamo.Set(func(n int, _ *http.Request) cloudtest.Outcome {
			if n%2 == 1 {
				return cloudtest.Hang
			}
			return cloudtest.Pass
		})
		ctx, cancel := context.WithTimeout(r.t.Context(), 55*time.Second)
		defer cancel()
		began := time.Now()
		a, err := r.HTTP(ctx, event("PUT", "/v1/topics/large", `{"scaling":{"min_segments":2000}}`, nil))
		if took := time.Since(began); err != nil || took >= 30*time.Second || !errorOf(a).Retryable {
			t.Errorf("after %v: %d %s %v", took, a.StatusCode, a.Body, err)
		}
	})
}
