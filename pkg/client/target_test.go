package client_test

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

func eachMode(t *testing.T, test func(*testing.T, client.TriggerConfig)) {
	for name, config := range map[string]client.TriggerConfig{"sync": {}, "async": asyncMode(time.Hour)} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, config)
		})
	}
}

func TestTargetReceivesTheMessageAsItWasSent(t *testing.T) {
	t.Parallel()
	eachMode(t, func(t *testing.T, config client.TriggerConfig) {
		f := newTargetFixture(t, client.SubscriptionConfig{})
		received := make(chan client.Received, 1)
		f.trigger(config, f.webhook(func(ctx context.Context, m *client.Received) (err error) {
			got := *m
			got.Body, err = m.Bytes(ctx)
			if _, err := m.HandOff(); config.Mode == "" && !errors.Is(err, client.ErrNotAJob) {
				t.Errorf("hand-off in a synchronous trigger: %v", err)
			}
			received <- got
			return client.DeadLetter(err)
		}, 0))
		for name, sent := range map[string]client.Message{
			"empty":  {},
			"text":   {Key: []byte("c42"), Body: []byte("é<\n"), DedupID: "d1", Copy: true, Headers: map[string]string{"kind": "paid", "control": "a\x01b"}},
			"binary": {Key: []byte{0xff, 0}, Body: []byte{0xfe, 1}},
			"large":  {Body: bytes.Repeat([]byte("0123456789"), 450_000)},
		} {
			result := f.send(sent)[0]
			id := result.ID
			got := wait.Receive(t, name, received)
			headers := sent.WithHops(new("1")).Headers
			wantSame(t, name, []any{got.ID, got.Topic, got.Subscription, got.Attempt, got.Key, got.DedupID, got.Size, got.Headers()},
				[]any{id, "videos", "encode", uint32(1), sent.Key, sent.DedupID, int64(len(sent.Body)), headers})
			if !bytes.Equal(got.Body, sent.Body) || !got.Created.Equal(result.Created) {
				t.Errorf("%s: %d bytes, created at %v", name, len(got.Body), got.Created)
			}
			source, _ := f.deadLetter().Header(queue.HeaderDeadSourceID)
			wantSame(t, "dead letter", source, id.String())
		}
	})
}

func TestTargetServesAnSQSQueue(t *testing.T) {
	t.Parallel()
	eachMode(t, func(t *testing.T, config client.TriggerConfig) {
		f := newTargetFixture(t, client.SubscriptionConfig{})
		sqs := func(action, body string) {
			r := must(http.NewRequestWithContext(t.Context(), http.MethodPost, f.url, strings.NewReader(body)))(t)
			r.Header = http.Header{"X-Amz-Target": {"AmazonSQS." + action}, "Content-Type": {"application/x-amz-json-1.0"}}
			resp, err := http.DefaultClient.Do(r)
			noError(t, err)
			defer func() { _ = resp.Body.Close() }()
			if text, _ := io.ReadAll(resp.Body); resp.StatusCode != http.StatusOK {
				t.Fatalf("%s: %s", action, text)
			}
		}
		noError(t, f.c.DeleteTopic(t.Context(), "videos"))
		sqs("CreateQueue", `{"QueueName": "videos", "Attributes": {"VisibilityTimeout": "3600"}}`)
		f.subscription = "sqs"
		calls := make(chan string, 2)
		f.trigger(config, f.webhook(func(_ context.Context, m *client.Received) error {
			raw, _ := m.Header("raw")
			calls <- fmt.Sprintf("%s %s %d", m.Body, raw, m.Attempt)
			if m.Attempt == 1 {
				return client.RetryAfter(0, errors.New("again"))
			}
			return nil
		}, 0))
		sqs("SendMessage", `{"QueueUrl": "`+f.url+`/000000000000/videos", "MessageBody": "film",
			"MessageAttributes": {"raw": {"DataType": "Binary", "BinaryValue": "/wA="}}}`)
		wantSame(t, "first call", wait.Receive(t, "a call", calls), "film /wA= 1")
		wantSame(t, "second call", wait.Receive(t, "a retry", calls), "film /wA= 2")
		f.awaitSettled()
	})
}

func TestTargetKeepsTheOrderOfAKey(t *testing.T) {
	t.Parallel()
	eachMode(t, func(t *testing.T, config client.TriggerConfig) {
		f := newTargetFixture(t, client.SubscriptionConfig{Ordering: new(client.OrderingKey)})
		if config.Mode == "" {
			config.BatchSize = 10
		}
		for _, body := range []string{"a1", "a2", "b1", "a3"} {
			f.send(client.Message{Key: []byte(body[:1]), Body: []byte(body)})
		}
		calls := make(chan string, 10)
		f.trigger(config, f.webhook(func(_ context.Context, m *client.Received) error {
			if string(m.Key) == "a" {
				calls <- string(m.Body)
			}
			if string(m.Body) == "a2" && m.Attempt == 1 {
				return client.RetryAfter(100*time.Millisecond, errors.New("again"))
			}
			return nil
		}, 0))
		for _, want := range []string{"a1", "a2", "a2", "a3"} {
			wantSame(t, "call", wait.Receive(t, want, calls), want)
		}
		f.awaitSettled()
		wantSame(t, "further calls", len(calls), 0)
	})
}

// batchEvent returns the event of a synchronous trigger whose message IDs are the bodies. Their first letters are the keys.
func batchEvent(sequence string, bodies ...string) []byte {
	records := make([]string, len(bodies))
	for i, body := range bodies {
		records[i] = fmt.Sprintf(`{"messageId": %[1]q, "body": %[1]q, "receiptHandle": "Abljgeupz0byDbI1RPAoQar81205ByQAAQ",
			"eventSourceARN": "arn:aws:sqs:us-east-1:000000000000:videos",
			"attributes": {"SpillwaySubscription": "encode", "MessageGroupId": %q, "SequenceNumber": %q}}`, body, body[:1], sequence)
	}
	return []byte(`{"Records": [` + strings.Join(records, ",") + `]}`)
}

// failuresOf returns a response with the given entries of spillwayReleases.
func failuresOf(releases string, ids ...string) string {
	for i, id := range ids {
		ids[i] = `{"itemIdentifier":"` + id + `"}`
	}
	return `{"batchItemFailures":[` + strings.Join(ids, ",") + `],"spillwayReleases":[` + releases + `]}`
}

func TestBatchHasItsFailuresAndReleasesInTheResponse(t *testing.T) {
	t.Parallel()
	const releases = `{"itemIdentifier":"a-fails","reason":"private text"},` +
		`{"itemIdentifier":"b-later","delay":60,"countDelivery":false,"reason":"postponed by the handler"}`
	for name, test := range map[string]struct{ sequence, steps, response string }{
		"unordered": {"", "a-ok a-fails a-next b-later c-ok", failuresOf(releases, "a-fails", "b-later")},
		"ordered":   {"1", "a-ok a-fails b-later c-ok", failuresOf(releases, "a-fails", "a-next", "b-later")},
	} {
		t.Run(name, func(t *testing.T) {
			var steps []string
			var log bytes.Buffer
			transport := transportFunc(func(r *http.Request) (*http.Response, error) {
				steps = append(steps, r.URL.Path[strings.LastIndexByte(r.URL.Path, '/')+1:])
				return htmlPage(http.StatusForbidden, ""), nil
			})
			o := client.Options{HTTPClient: &http.Client{Transport: transport}, Logger: slog.New(slog.NewTextHandler(&log, nil))}
			h := must(client.NewLambdaHandler(must(client.New("http://127.0.0.1:8080", o))(t), func(_ context.Context, m *client.Received) error {
				steps = append(steps, string(m.Body))
				return map[string]error{"a-fails": errors.New("private text"), "b-later": client.Postpone(time.Minute)}[string(m.Body)]
			}, client.TargetOptions{}))(t)
			response := must(h.Invoke(t.Context(), batchEvent(test.sequence, "a-ok", "a-fails", "a-next", "b-later", "c-ok")))(t)
			wantSame(t, "response", string(response), test.response)
			wantSame(t, "steps", strings.Join(steps, " "), test.steps)
			if text := log.String(); !strings.Contains(text, "handler failed") || strings.Contains(text, "private") || strings.Contains(text, "Abljgeupz") {
				t.Errorf("log: %s", text)
			}
		})
	}
}

func TestBatchRespondsBeforeTheFunctionsDeadline(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		h := must(client.NewLambdaHandler(nil, func(ctx context.Context, m *client.Received) error {
			if string(m.Body) != "quick" {
				<-ctx.Done()
			}
			return nil
		}, client.TargetOptions{OnError: func(error) {}}))(t)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		began := time.Now()
		wantSame(t, "response", string(must(h.Invoke(ctx, batchEvent("", "quick", "slow", "quick2")))(t)),
			failuresOf(`{"itemIdentifier":"quick2","delay":0,"countDelivery":false},`+
				`{"itemIdentifier":"slow","reason":"handler timed out: the function's timeout is about to end"}`, "slow", "quick2"))
		wantSame(t, "duration", time.Since(began), 55*time.Second)
	})
}

func TestSynchronousTargetNeedsNoClient(t *testing.T) {
	t.Parallel()
	f, q := newJobQueueFixture(t)
	var calls []string
	f.trigger(client.TriggerConfig{}, must(client.NewWebhookHandler(nil, func(ctx context.Context, m *client.Received) error {
		body, err := m.Bytes(ctx)
		f.mu.Lock()
		defer f.mu.Unlock()
		calls = append(calls, fmt.Sprintf("%d %d %s", len(body), m.Attempt, string(m.LastProgress())))
		if err = errors.Join(err, m.Progress(0), m.Progress(len(calls))); err != nil || len(calls) <= 2 {
			return cmp.Or(err, client.Postpone(0))
		}
		return client.DeadLetter(errors.New("no codec"))
	}, client.WebhookOptions{Secrets: []string{webhookSecret}, TargetOptions: f.options()}))(t))
	job := must(q.Submit(t.Context(), client.Message{Body: make([]byte, 4_500_000)}))(t)
	_, err := job.Result(t.Context())
	wantSame[error](t, "outcome", err, &client.JobFailedError{ID: job.ID, Reason: "no codec", Attempts: 1})
	f.mu.Lock()
	defer f.mu.Unlock()
	wantSame(t, "calls", calls, []string{"4500000 1 ", "4500000 1 1", "4500000 1 2"})
}

func TestResponseKeepsEveryOutcomeWithinItsLimit(t *testing.T) {
	t.Parallel()
	h := must(client.NewLambdaHandler(nil, func(context.Context, *client.Received) error {
		return client.DeadLetter(&queue.StackTraceError{Err: errors.New("no codec"), StackTrace: strings.Repeat("frame\n", 1000)})
	}, client.TargetOptions{OnError: func(error) {}}))(t)
	encoded := must(h.Invoke(t.Context(), batchEvent("", slices.Repeat([]string{"a"}, 1500)...)))(t)
	count := func(text string) int { return bytes.Count(encoded, []byte(text)) }
	if traces := count("stackTrace"); len(encoded) > 6<<20 || count(`"deadLetter":true,"reason":"no codec"`) != 1500 || traces < 1000 {
		t.Errorf("got %d bytes with %d dead letters and %d traces", len(encoded), count("deadLetter"), traces)
	}
}

func FuzzInvoke(f *testing.F) {
	valid := string(batchEvent("", "a"))
	f.Add([]byte(valid))
	invalid := map[string]bool{
		``: true, `{}`: true, `[]`: true, `{"Records": []}`: true, `{"Records": [{"s3": {}}]}`: true,
		strings.Replace(valid, "SpillwaySubscription", "Other", 1):                                                 true,
		strings.Replace(valid, ":videos", ":../videos", 1):                                                         true,
		strings.Replace(valid, "Abljgeupz0by", "", 1):                                                              true,
		strings.Replace(valid, `"SequenceNumber": ""`, `"SpillwayBodyEncoding": "base64"`, 1):                      true,
		strings.Replace(valid, `"SequenceNumber": ""`, `"SpillwayBodyEncoding": "reference"`, 1):                   true,
		strings.Replace(valid, `"SequenceNumber": ""`, `"SpillwayKeyEncoding": "hex"`, 1):                          true,
		strings.Replace(valid, `"SequenceNumber": ""`, `"SpillwayJobTimeout": "-1"`, 1):                            true,
		strings.ReplaceAll(string(batchEvent("", "a", "b")), `"SequenceNumber": ""`, `"SpillwayJobTimeout": "60"`): true,
	}
	for event := range invalid {
		f.Add([]byte(event))
	}
	h, err := client.NewLambdaHandler(nil, func(context.Context, *client.Received) error { return nil }, client.TargetOptions{FetchBelow: -1})
	if err != nil {
		f.Fatal(err)
	}
	f.Fuzz(func(t *testing.T, event []byte) {
		_, err := h.Invoke(t.Context(), event)
		rejected := errors.Is(err, client.ErrInvalidEvent)
		if invalid[string(event)] && !rejected || string(event) == valid && err != nil || err != nil && !rejected && !errors.Is(err, client.ErrNoClient) {
			t.Errorf("%s: %v", event, err)
		}
	})
}
