package host_test

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-lambda-go/events"

	"github.com/spillway-mq/spillway/functions/internal/host"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/aws/emf"
	"github.com/spillway-mq/spillway/internal/lib/auditlog"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

type presigner struct{}

func (presigner) PresignPut(_ context.Context, key string, _ blob.Expected, _ time.Time) (blob.Request, error) {
	return blob.Request{Method: "PUT", URL: "https://bucket.example/" + key}, nil
}

func (p presigner) PresignPart(ctx context.Context, up blob.Multipart, _ int, want blob.Expected, expires time.Time) (blob.Request, error) {
	return p.PresignPut(ctx, up.Key, want, expires)
}

func (presigner) RequiresMD5() bool { return false }

func (presigner) PresignGet(_ context.Context, key, _ string, _ time.Time) (blob.Request, error) {
	return blob.Request{Method: "GET", URL: "https://bucket.example/" + key}, nil
}

func newHost(t *testing.T) (*host.API, *bytes.Buffer) {
	t.Helper()
	out := new(bytes.Buffer)
	return host.New(host.Config{Function: "produce", Ages: []string{"t/s"}, LogLevel: slog.LevelDebug}, system.Deps{
		Meta: memmeta.New(t), Blob: memblob.New(t, time.Now, memblob.Options{}), Presigner: presigner{}, IDs: seed.IDs(t),
	}, out).API(), out
}

// event returns a request in API Gateway's payload format 2.0.
func event(method, path, body string, headers map[string]string) events.APIGatewayV2HTTPRequest {
	e := events.APIGatewayV2HTTPRequest{Version: "2.0", RawPath: path, Headers: map[string]string{"content-type": "application/json"}, Body: body}
	for k, v := range headers {
		e.Headers[k] = v
	}
	e.RequestContext.HTTP.Method, e.RequestContext.HTTP.Path = method, path
	e.RequestContext.DomainName = "abc.execute-api.example"
	return e
}

// call invokes the function with a deadline, as Lambda does. It must run in a bubble.
func call(t *testing.T, h *host.API, e events.APIGatewayV2HTTPRequest) events.APIGatewayV2HTTPResponse {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	response, err := h.HTTP(ctx, e)
	if err != nil {
		t.Fatal(err)
	}
	return response
}

func TestMessageLifecycleThroughGatewayEvents(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		h, out := newHost(t)
		for _, e := range []events.APIGatewayV2HTTPRequest{
			event("PUT", "/v1/topics/orders", `{}`, nil),
			event("PUT", "/v1/topics/orders/subscriptions/billing", `{}`, nil),
		} {
			if a := call(t, h, e); a.StatusCode != 201 && a.StatusCode != 200 {
				t.Fatalf("%s: %d %s", e.RawPath, a.StatusCode, a.Body)
			}
		}
		secret := "a body that no log may hold"
		made := event("POST", "/v1/topics/orders/messages", base64.StdEncoding.EncodeToString([]byte(`{"messages":[{"body":"`+secret+`"}]}`)), nil)
		made.IsBase64Encoded = true
		if a := call(t, h, made); a.StatusCode != 200 {
			t.Fatalf("produce: %d %s", a.StatusCode, a.Body)
		}
		got := call(t, h, event("POST", "/v1/topics/orders/subscriptions/billing/claims", `{}`, nil))
		if got.StatusCode != 200 || got.IsBase64Encoded || !strings.Contains(got.Body, secret) {
			t.Errorf("claim: %d %s", got.StatusCode, got.Body)
		}
		raw := event("POST", "/v1/topics/orders/subscriptions/billing/claims", `{}`, map[string]string{"accept": "application/vnd.spillway.batch"})
		if a := call(t, h, raw); a.StatusCode != 200 {
			t.Errorf("claim as stream: %d %s", a.StatusCode, a.Body)
		}
		// Only the line of an administrative change names its topic.
		if strings.Contains(out.String(), secret) || strings.Count(out.String(), `"orders"`) != strings.Count(out.String(), `"msg":"created","topic":"orders"`) {
			t.Errorf("logs or dimensions leak data:\n%s", out)
		}
		metrics := 0
		for line := range strings.SplitSeq(strings.TrimSpace(out.String()), "\n") {
			var m map[string]any
			if err := json.Unmarshal([]byte(line), &m); err != nil {
				t.Fatalf("a line that is not JSON: %v: %s", err, line)
			}
			if _, ok := m["_aws"]; ok {
				metrics++
			}
		}
		if metrics != 5 {
			t.Errorf("%d lines of metrics for 5 calls:\n%s", metrics, out)
		}
	})
}

// TestLargeBodiesAreReturnedByReference: what would not fit Lambda's 6 MB is not sent inline.
func TestLargeBodiesAreReturnedByReference(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		h, _ := newHost(t)
		call(t, h, event("PUT", "/v1/topics/t", `{"max_message_bytes":8000000}`, nil))
		call(t, h, event("PUT", "/v1/topics/t/subscriptions/s", `{}`, nil))
		body := strings.Repeat("x", 5<<20)
		for range 2 {
			if a := call(t, h, event("POST", "/v1/topics/t/messages", `{"messages":[{"body":"`+body+`"}]}`, nil)); a.StatusCode != 200 {
				t.Fatalf("produce: %d %.200s", a.StatusCode, a.Body)
			}
		}
		got := call(t, h, event("POST", "/v1/topics/t/subscriptions/s/claims", `{"max_bytes":30000000}`, nil))
		if got.StatusCode != 200 || len(got.Body) > 6<<20 || !strings.Contains(got.Body, `"reference"`) {
			t.Errorf("%d, %d bytes", got.StatusCode, len(got.Body))
		}
	})
}

// A long poll must return before Lambda's deadline.
func TestLongPollWithinTheBudget(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		h, _ := newHost(t)
		call(t, h, event("PUT", "/v1/topics/t", `{}`, nil))
		call(t, h, event("PUT", "/v1/topics/t/subscriptions/s", `{}`, nil))
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		a, err := h.HTTP(ctx, event("POST", "/v1/topics/t/subscriptions/s/claims", `{"wait":20}`, nil))
		if err != nil || a.StatusCode != 200 || ctx.Err() != nil {
			t.Errorf("%d %s, %v, the budget: %v", a.StatusCode, a.Body, err, ctx.Err())
		}
	})
}

func TestMalformedEvents(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		h, _ := newHost(t)
		for name, e := range map[string]events.APIGatewayV2HTTPRequest{
			"empty":      {},
			"bad base64": {Version: "2.0", RawPath: "/v1/topics/t/messages", Body: "%%%", IsBase64Encoded: true},
			"odd path":   event("GET", "/v1/topics/%00", "", nil),
			"no route":   event("GET", "/nothing", "", nil),
			"method":     event("BREW", "/v1/topics", "", nil),
		} {
			a := call(t, h, e)
			if a.StatusCode < 400 || a.StatusCode > 499 || !strings.Contains(a.Body, `"error"`) {
				t.Errorf("%s: %d %s", name, a.StatusCode, a.Body)
			}
		}
	})
}

func TestEnvironment(t *testing.T) {
	full := map[string]string{"SPILLWAY_TABLE": "t", "SPILLWAY_BUCKET": "b", "SPILLWAY_LOG_LEVEL": "warn", "SPILLWAY_DEFAULT_RETENTION": "7d", "AWS_REGION": "eu-north-1"}
	c, err := host.FromEnvironment("produce", func(k string) string { return full[k] })
	if err != nil || c.Table != "t" || c.Bucket != "b" || c.LogLevel != slog.LevelWarn || c.Retention.Age != 7*24*time.Hour {
		t.Errorf("%+v, %v", c, err)
	}
	full["SPILLWAY_DEFAULT_RETENTION"] = "9999d"
	var log strings.Builder
	if c, err = host.FromEnvironment("leader", func(k string) string { return full[k] }); err != nil || c.Retention != (topics.Retention{}) {
		t.Errorf("%+v, %v", c, err)
	}
	host.New(c, system.Deps{Meta: memmeta.New(t), Blob: memblob.New(t, time.Now, memblob.Options{})}, &log)
	if !strings.Contains(log.String(), "defaultRetention is invalid") {
		t.Errorf("the log contains %q", log.String())
	}
	full["SPILLWAY_DEFAULT_MAX_BACKLOG_BYTES"] = "2GB"
	if c, err = host.FromEnvironment("sqs", func(k string) string { return full[k] }); err != nil || c.MaxBacklogBytes != 2e9 {
		t.Errorf("%+v, %v", c, err)
	}
	for _, missing := range []string{"SPILLWAY_TABLE", "SPILLWAY_BUCKET", "AWS_REGION"} {
		_, err := host.FromEnvironment("produce", func(k string) string {
			if k == missing {
				return ""
			}
			return full[k]
		})
		if queue.CodeOf(err) != queue.CodeInvalidArgument || !strings.Contains(err.Error(), missing) {
			t.Errorf("without %s: %v", missing, err)
		}
	}
	if _, err := host.FromEnvironment("produce", func(k string) string { return "chatty" }); err == nil {
		t.Error("an invalid log level was accepted")
	}
}

// Scheduled runs do their work and emit metrics.
func TestScheduledRuns(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		h, out := newHost(t)
		call(t, h, event("PUT", "/v1/topics/t", `{"default_delay":0.01}`, nil))
		call(t, h, event("POST", "/v1/topics/t/messages", `{"messages":[{"body":"x"}]}`, nil))
		time.Sleep(20 * time.Millisecond)
		out.Reset()
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()
		if err := h.Maintain(ctx); err != nil {
			t.Fatal(err)
		}
		if err := h.Compact(ctx); err != nil {
			t.Fatal(err)
		}
		for _, want := range []string{`"Promoted":1`, `"Deleted":0`, `"Runs":1`, `"OldestMessageAge":0`, `{"Name":"OldestMessageAge","Unit":"Seconds"}`} {
			if !strings.Contains(out.String(), want) {
				t.Errorf("no %s in\n%s", want, out)
			}
		}
		if a := call(t, h, event("GET", "/v1/topics/t", "", nil)); !strings.Contains(a.Body, `"stored":1`) {
			t.Errorf("after the leader's run: %s", a.Body)
		}
	})
}

// The leader reports the age of a message that another function accepted.
func TestOldestMessageAge(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		h, out := newHost(t)
		age := func() float64 {
			t.Helper()
			out.Reset()
			if err := h.Maintain(t.Context()); err != nil {
				t.Fatal(err)
			}
			var one, all struct {
				Subscription string
				Age          *float64 `json:"OldestMessageAge"`
			}
			lines := json.NewDecoder(out) // the first line is that of the scaling
			if err := errors.Join(lines.Decode(new(any)), lines.Decode(&one), lines.Decode(&all)); err != nil || all.Age == nil || one.Age == nil || one.Subscription != "t/s" {
				t.Fatalf("%v: %+v, %+v", err, one, all)
			}
			if *one.Age != *all.Age {
				t.Errorf("the age of the only subscription is %v, of all %v", *one.Age, *all.Age)
			}
			return *all.Age
		}
		call(t, h, event("PUT", "/v1/topics/t", `{}`, nil))
		call(t, h, event("PUT", "/v1/topics/t/subscriptions/s", `{}`, nil))
		if got := age(); got != 0 {
			t.Errorf("nothing waits, and its age is %v", got)
		}
		call(t, h, event("POST", "/v1/topics/t/messages", `{"messages":[{"body":"x"}]}`, nil))
		time.Sleep(5 * time.Millisecond)
		if got := age(); got <= 0 || got > 60 {
			t.Errorf("a message waits, and its age is %v", got)
		}
		call(t, h, event("POST", "/v1/topics/t/subscriptions/s/claims", `{}`, nil))
		if got := age(); got != 0 {
			t.Errorf("the message is claimed, and its age is %v", got)
		}
	})
}

// An alarm depends on the dead-letter metric.
func TestDeadLettersEmitMetric(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		h, out := newHost(t)
		call(t, h, event("PUT", "/v1/topics/dead", `{}`, nil))
		call(t, h, event("PUT", "/v1/topics/t", `{}`, nil))
		call(t, h, event("PUT", "/v1/topics/t/subscriptions/s", `{"max_deliveries":2,"dead_letter_topic":"dead"}`, nil))
		call(t, h, event("POST", "/v1/topics/t/messages", `{"messages":[{"body":"x"},{"body":"y"}]}`, nil))
		var claimed struct{ Messages []struct{ Receipt string } }
		if err := json.Unmarshal([]byte(call(t, h, event("POST", "/v1/topics/t/subscriptions/s/claims", `{"max_messages":2}`, nil)).Body), &claimed); err != nil || len(claimed.Messages) != 2 {
			t.Fatalf("%v: %+v", err, claimed)
		}
		if strings.Contains(out.String(), emf.DeadLetters) {
			t.Errorf("before there are any: %s", out)
		}
		receipts := claimed.Messages[0].Receipt + `","` + claimed.Messages[1].Receipt
		call(t, h, event("POST", "/v1/topics/t/subscriptions/s/release", `{"receipts":["`+receipts+`"],"dead_letter":true}`, nil))
		if n := strings.Count(out.String(), `"DeadLetters":2`); n != 1 {
			t.Errorf("%d lines report two dead letters: %s", n, out)
		}
	})
}

// TestDroppedMessagesEmitMetrics: the compactor writes how much retention dropped, and how much of that nobody had read.
func TestDroppedMessagesEmitMetrics(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		h, out := newHost(t)
		call(t, h, event("PUT", "/v1/topics/t", `{"retention":{"bytes":1000000}}`, nil))
		call(t, h, event("PUT", "/v1/topics/t/subscriptions/s", `{}`, nil))
		for range 3 {
			call(t, h, event("POST", "/v1/topics/t/messages", `{"messages":[{"body":"`+strings.Repeat("x", 600_000)+`"}]}`, nil))
		}
		if err := h.Compact(t.Context()); err != nil {
			t.Fatal(err)
		}
		for _, want := range []string{`"DroppedMessages":2`, `"DroppedUnread":2`} {
			if strings.Count(out.String(), want) != 1 {
				t.Errorf("no line has %s: %s", want, out)
			}
		}
		var topic wire.Topic
		if err := json.Unmarshal([]byte(call(t, h, event("GET", "/v1/topics/t", "", nil)).Body), &topic); err != nil || len(topic.Dropped) != 1 ||
			topic.Dropped[0].Reason != "bytes" || topic.Dropped[0].Messages != 2 || topic.Dropped[0].Bytes != 1_200_000 || topic.Dropped[0].LastAt == 0 || topic.Messages.Bytes != 600_000 {
			t.Errorf("%+v, %v", topic, err)
		}
		var sub wire.Subscription
		if err := json.Unmarshal([]byte(call(t, h, event("GET", "/v1/topics/t/subscriptions/s", "", nil)).Body), &sub); err != nil || sub.Status.DroppedUnread != 2 {
			t.Errorf("%+v, %v", sub.Status, err)
		}
	})
}

func TestProducerLingerIsAnnounced(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		env := map[string]string{"SPILLWAY_TABLE": "t", "SPILLWAY_BUCKET": "b", "AWS_REGION": "eu-north-1"}
		configure := func(linger string) (host.Config, error) {
			env["SPILLWAY_PRODUCER_LINGER"] = linger
			return host.FromEnvironment("produce", func(k string) string { return env[k] })
		}
		for linger, want := range map[string]string{"": "0.005", "250ms": "0.25", "0s": ""} {
			c, err := configure(linger)
			if err != nil {
				t.Fatal(err)
			}
			h := host.New(c, system.Deps{Meta: memmeta.New(t), Blob: memblob.New(t, time.Now, memblob.Options{})}, new(bytes.Buffer)).API()
			if _, err := h.HTTP(t.Context(), event("PUT", "/v1/topics/t", "{}", nil)); err != nil {
				t.Fatal(err)
			}
			resp, err := h.HTTP(t.Context(), event("POST", "/v1/topics/t/messages", `{"messages":[{"body":"x"}]}`, nil))
			if got := resp.Headers[wire.HeaderLinger]; err != nil || resp.StatusCode != 200 || got != want {
				t.Errorf("linger %q: status %d with header %q (%v), want %q", linger, resp.StatusCode, got, err, want)
			}
		}
		for _, linger := range []string{"5", "-1ms", "2s"} {
			if _, err := configure(linger); !queue.Is(err, queue.KindInvalid) {
				t.Errorf("linger %q: got %v, want KindInvalid", linger, err)
			}
		}
	})
}

func TestPollPauseIsAnnounced(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		env := map[string]string{"SPILLWAY_TABLE": "t", "SPILLWAY_BUCKET": "b", "AWS_REGION": "eu-north-1"}
		configure := func(pause string) (host.Config, error) {
			env["SPILLWAY_POLL_PAUSE"] = pause
			return host.FromEnvironment("consume", func(k string) string { return env[k] })
		}
		for pause, want := range map[string]string{"": "5", "0s": "", "2s": "2", "1m0s": "60"} {
			c, err := configure(pause)
			if err != nil {
				t.Fatal(err)
			}
			h := host.New(c, system.Deps{Meta: memmeta.New(t), Blob: memblob.New(t, time.Now, memblob.Options{})}, new(bytes.Buffer)).API()
			for _, path := range []string{"/v1/topics/t", "/v1/topics/t/subscriptions/s"} {
				if _, err := h.HTTP(t.Context(), event("PUT", path, "{}", nil)); err != nil {
					t.Fatal(err)
				}
			}
			resp, err := h.HTTP(t.Context(), event("POST", "/v1/topics/t/subscriptions/s/claims", "{}", nil))
			if got := resp.Headers[wire.HeaderPollPause]; err != nil || resp.StatusCode != 200 || got != want {
				t.Errorf("pause %q: status %d with header %q (%v), want %q", pause, resp.StatusCode, got, err, want)
			}
		}
		for _, pause := range []string{"5", "-1s", "61s"} {
			if _, err := configure(pause); !queue.Is(err, queue.KindInvalid) {
				t.Errorf("pause %q: got %v, want KindInvalid", pause, err)
			}
		}
	})
}

func TestAuditTrailIgnoresTheLogLevel(t *testing.T) {
	var out bytes.Buffer
	logger := host.Config{LogLevel: slog.LevelError}.Logger(&out).With("function", "admin")
	logger.InfoContext(t.Context(), "ordinary")
	logger.InfoContext(auditlog.Mark(t.Context()), "deleted")
	if got := out.String(); strings.Contains(got, "ordinary") || !strings.Contains(got, "deleted") {
		t.Errorf("got %q, want only the line of the audit trail", got)
	}
}
