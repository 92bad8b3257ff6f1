package server_test

import (
	"encoding/base64"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/transport/target"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

const (
	traceParent = "00-0123456789abcdef0123456789abcdef-fedcba9876543210-01"
	traceState  = "shop=1"
)

// succeeds returns a function that fails the test if the last result of a call is an error.
func succeeds(t *testing.T) func(any, error) {
	return func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
}

func TestTraceSurvivesDelayDeadLetteringAndRedrive(t *testing.T) {
	t.Parallel() // it waits for the server's timers
	traces := make(chan string, 2)
	var calls atomic.Int32
	hook := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if calls.Add(1) == 1 {
			w.WriteHeader(http.StatusBadRequest)
		}
		traces <- r.Header.Get("traceparent") + " " + r.Header.Get("tracestate")
	}))
	defer hook.Close()
	s := startWith(t, server.Config{Triggers: target.Options{Allow: []netip.Prefix{netip.MustParsePrefix("127.0.0.1/32")}}})
	c, ctx, ok := connect(t, &process{Server: s}), t.Context(), succeeds(t)
	ok(c.CreateTopic(ctx, "t", client.TopicConfig{Delays: new("allowed")}))
	ok(c.CreateTopic(ctx, "dead", client.TopicConfig{}))
	ok(c.CreateSubscription(ctx, "dead", "watch", client.SubscriptionConfig{}))
	ok(c.CreateSubscription(ctx, "t", "s", client.SubscriptionConfig{MaxDeliveries: new(1), DeadLetterTopic: new("dead")}))
	secret := "whsec_" + base64.StdEncoding.EncodeToString(seed.Bytes(t, 24))
	ok(c.SetTrigger(ctx, "t", "s", client.TriggerConfig{Webhook: &wire.Webhook{URL: hook.URL, Secret: secret}}))
	headers := map[string]string{"traceparent": traceParent, "tracestate": traceState}
	results, err := c.Produce(ctx, "t", []client.Message{{Headers: headers, Delay: new(100 * time.Millisecond)}}, client.Guard{})
	if err != nil || results[0].Err != nil || len(results[0].Warnings) > 0 {
		t.Fatalf("got %+v, %v, want a delayed message", results, err)
	}
	if got := wait.Receive(t, "the delayed message", traces); got != traceParent+" "+traceState {
		t.Errorf("after the delay: got %q", got)
	}
	dead := wantClaimedTrace(t, c, "dead", "watch")
	ok(c.Release(ctx, "dead", "watch", []client.Receipt{dead.Receipt}, client.ReleaseOptions{})) // the redrive takes it from there
	ok(c.StartRedrive(ctx, "dead", client.RedriveRequest{}))
	if got := wait.Receive(t, "the redriven message", traces); got != traceParent+" "+traceState {
		t.Errorf("after the redrive: got %q", got)
	}
}

func wantClaimedTrace(t *testing.T, c *client.Client, topic, subscription string) *client.Received {
	t.Helper()
	var got []*client.Received
	wait.For(t, "a message in "+topic, func() bool {
		var err error
		if got, err = c.Claim(t.Context(), topic, subscription, client.ClaimOptions{Wait: time.Second}); err != nil {
			t.Fatal(err)
		}
		return len(got) > 0
	})
	if len(got) != 1 {
		t.Fatalf("got %v, want one message", got)
	}
	if h := got[0].Headers(); h["traceparent"] != traceParent || h["tracestate"] != traceState {
		t.Errorf("topic %s: got the headers %v, want the trace", topic, h)
	}
	return got[0]
}

func TestTracePassesBetweenSQSAttributesAndHeaders(t *testing.T) {
	s := startWith(t, server.Config{})
	type attribute struct{ DataType, StringValue string }
	var response struct {
		QueueURL string
		Messages []struct{ MessageAttributes map[string]attribute }
	}
	sqs := func(action string, in map[string]any) {
		t.Helper()
		body, _ := json.Marshal(in)
		req, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, s.URL(), strings.NewReader(string(body)))
		req.Header = http.Header{"X-Amz-Target": {"AmazonSQS." + action}, "Content-Type": {"application/x-amz-json-1.0"}}
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = resp.Body.Close() }()
		if err := json.NewDecoder(resp.Body).Decode(&response); err != nil || resp.StatusCode != http.StatusOK {
			t.Fatalf("%s: got %d, %v", action, resp.StatusCode, err)
		}
	}
	c := connect(t, &process{Server: s})
	parent, state := attribute{"String", traceParent}, attribute{"String", traceState}
	sqs("CreateQueue", map[string]any{"QueueName": "q"})
	attributes := map[string]attribute{"traceparent": parent, "tracestate": state}
	sqs("SendMessage", map[string]any{"QueueUrl": response.QueueURL, "MessageBody": "x", "MessageAttributes": attributes})
	wantClaimedTrace(t, c, "q", "sqs")

	message := client.Message{Body: []byte("y"), Headers: map[string]string{"traceparent": traceParent, "tracestate": traceState}}
	succeeds(t)(c.Produce(t.Context(), "q", []client.Message{message}, client.Guard{}))
	sqs("ReceiveMessage", map[string]any{"QueueUrl": response.QueueURL, "MessageAttributeNames": []string{"All"}, "WaitTimeSeconds": 20})
	got := response.Messages
	if len(got) != 1 || got[0].MessageAttributes["traceparent"] != parent || got[0].MessageAttributes["tracestate"] != state {
		t.Errorf("got %+v, want one message with the trace", got)
	}
}
