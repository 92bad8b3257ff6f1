package server_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/target"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

const (
	topicARN       = "arn:aws:sns:us-east-1:000000000000:events"
	queueARNPrefix = "arn:aws:sqs:us-east-1:000000000000:"
)

func resetPaths() []string {
	return []string{"/test/reset", "/moto-api/reset", "/_localstack/state/reset"}
}

// emulatorHealth maps each health path to text that scripts look for.
func emulatorHealth() map[string]string {
	return map[string]string{
		"/_localstack/health": `"sqs": "running"`, "/health": `"sns": "running"`, "/_localstack/init": `"READY": true`,
		"/_localstack/init/ready": `"completed": true`, "/moto-api": "ok", "/moto-api/": "ok", "/moto-api/data.json": "ok",
	}
}

// testAPI calls a handler directly.
type testAPI struct {
	t *testing.T
	http.Handler
}

func startTestMode(t *testing.T, config server.Config) (*server.Server, *testAPI) {
	t.Helper()
	api := &testAPI{t: t}
	config.TestMode, config.Listen = true, "127.0.0.1:0"
	s, err := server.Start(t.Context(), server.Options{
		Config: config, Presigner: presigner{}, Listener: newNetwork(t).listen(),
		Intercept: func(h http.Handler) http.Handler { api.Handler = h; return h },
	})
	succeeds(t)(s, err)
	t.Cleanup(func() { _ = s.Close(context.Background()) })
	return s, api
}

// send sends a request with alternating names and values of headers.
func (a *testAPI) send(method, path, body string, headers ...string) *httptest.ResponseRecorder {
	r := httptest.NewRequestWithContext(a.t.Context(), method, "http://127.0.0.1"+path, strings.NewReader(body))
	if body != "" {
		r.Header.Set("Content-Type", "application/json")
	}
	for i := 0; i < len(headers); i += 2 {
		r.Header.Set(headers[i], headers[i+1])
	}
	w := httptest.NewRecorder()
	a.ServeHTTP(w, r)
	return w
}

func (a *testAPI) expect(status int, method, path, body string, headers ...string) string {
	a.t.Helper()
	w := a.send(method, path, body, headers...)
	if w.Code != status {
		a.t.Errorf("%s %s: got %d %s, want %d", method, path, w.Code, w.Body, status)
	}
	return w.Body.String()
}

// aws sends an action of SQS or SNS, which must succeed.
func (a *testAPI) aws(query string) string {
	a.t.Helper()
	return a.expect(http.StatusOK, "GET", "/?Action="+query, "")
}

// subscribe creates a queue and subscribes it to a topic, with raw delivery.
func (a *testAPI) subscribe(name, more string) {
	a.t.Helper()
	a.aws("CreateTopic&Name=events")
	a.aws("CreateQueue&QueueName=" + name)
	a.aws("Subscribe&TopicArn=" + topicARN + "&Protocol=sqs&Endpoint=" + queueARNPrefix + name +
		"&Attributes.entry.1.key=RawMessageDelivery&Attributes.entry.1.value=true" + more)
}

func (a *testAPI) wantMessages(name string, want int) {
	a.t.Helper()
	got := a.aws("GetQueueAttributes&AttributeName.1=ApproximateNumberOfMessages&QueueUrl=" + name)
	if !strings.Contains(got, fmt.Sprintf("<Value>%d</Value>", want)) {
		a.t.Errorf("%s: got %s, want %d messages", name, got, want)
	}
}

// declareQueue is a Config.Prepare that creates the queue "declared".
func declareQueue(t *testing.T) func(http.Handler) error {
	return func(h http.Handler) error {
		(&testAPI{t, h}).aws("CreateQueue&QueueName=declared")
		return nil
	}
}

func TestResetReturnsToThePreparedState(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		_, api := startTestMode(t, server.Config{Prepare: declareQueue(t)})
		for _, path := range resetPaths() {
			api.subscribe("extra", "")
			api.aws("SendMessage&QueueUrl=declared&MessageBody=m")
			api.aws("SetQueueAttributes&QueueUrl=declared&Attribute.1.Name=VisibilityTimeout&Attribute.1.Value=777")
			api.expect(http.StatusOK, "POST", path, "")
			if got := api.aws("ListQueues") + api.aws("ListTopics"); strings.Contains(got, "extra") || strings.Contains(got, "events") {
				t.Errorf("%s has left %s", path, got)
			}
			api.wantMessages("declared", 0)
			if got := api.aws("GetQueueAttributes&AttributeName.1=VisibilityTimeout&QueueUrl=declared"); !strings.Contains(got, ">30<") {
				t.Errorf("%s has kept a changed setting: %s", path, got)
			}
		}
		api.expect(http.StatusOK, "POST", "/fsck", "")
		api.expect(http.StatusConflict, "POST", "/backup", "")
	})
}

func TestRequestsDuringResetsAlwaysFindTheDeclaredQueue(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		_, api := startTestMode(t, server.Config{Prepare: declareQueue(t)})
		var clients sync.WaitGroup
		for range 4 {
			clients.Go(func() {
				for range 5 {
					api.aws("SendMessage&QueueUrl=declared&MessageBody=m")
					api.expect(http.StatusOK, "POST", "/test/reset", "")
				}
			})
		}
		clients.Wait()
		api.wantMessages("declared", 0)
	})
}

func TestResetEndsLongPollsAndTriggerCalls(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		var running atomic.Int32
		hang := func(ctx context.Context, _ *trigger.Batch, _ io.Reader, _ io.Writer) error {
			running.Add(1)
			defer running.Add(-1)
			<-ctx.Done()
			return ctx.Err()
		}
		var warnings strings.Builder
		_, api := startTestMode(t, server.Config{
			Prepare: declareQueue(t), Triggers: target.Options{Commands: map[string]target.Command{"hang": hang}},
			Logger: slog.New(slog.NewTextHandler(&warnings, &slog.HandlerOptions{Level: slog.LevelWarn})),
		})
		api.aws("CreateQueue&QueueName=jobs")
		api.expect(http.StatusCreated, "PUT", "/v1/topics/jobs/subscriptions/sqs/trigger", `{"command":"hang"}`)
		api.aws("SendMessage&QueueUrl=jobs&MessageBody=m")
		wait.For(t, "the call of the target", func() bool { return running.Load() == 1 })
		polled := make(chan string)
		go func() { polled <- api.aws("ReceiveMessage&QueueUrl=declared&WaitTimeSeconds=20") }()
		synctest.Wait()

		start := time.Now()
		api.expect(http.StatusOK, "POST", "/test/reset", "")
		if running.Load() != 0 {
			t.Error("a call of the target has outlived the reset")
		}
		if got := <-polled; strings.Contains(got, "<Message>") || time.Since(start) > 10*time.Millisecond {
			t.Errorf("got %s after %v, want an empty response at once", got, time.Since(start))
		}
		if got := warnings.String(); strings.Count(got, "\n") != 1 || !strings.Contains(got, "nothing is durable") {
			t.Errorf("got the warnings %s, want only that of the start", got)
		}
	})
}

func TestFailedResetChangesNothing(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		var failure error
		s, api := startTestMode(t, server.Config{Prepare: func(http.Handler) error { return failure }})
		api.subscribe("kept", "")
		failure = errors.New("line 7 is wrong")
		if got := api.expect(http.StatusConflict, "POST", "/test/reset", ""); !strings.Contains(got, "line 7 is wrong") {
			t.Errorf("got %s, want the cause", got)
		}
		api.aws("Publish&Message=m&TopicArn=" + topicARN)
		api.wantMessages("kept", 1)

		succeeds(t)(nil, s.Close(t.Context()))
		if err := s.Reset(t.Context()); !queue.Is(err, queue.KindUnavailable) {
			t.Errorf("got %v after Close, want Unavailable", err)
		}
		api.expect(http.StatusServiceUnavailable, "GET", "/health", "")
	})
}

func TestResetKeepsTheSigningKey(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s, api := startTestMode(t, server.Config{})
		certificate := func() string {
			api.subscribe("q", "")
			arn := regexp.MustCompile(`<SubscriptionArn>(.*?)<`).FindStringSubmatch(api.aws("ListSubscriptions"))[1]
			api.aws("SetSubscriptionAttributes&AttributeName=RawMessageDelivery&AttributeValue=false&SubscriptionArn=" + arn)
			api.aws("Publish&Message=m&TopicArn=" + topicARN)
			return regexp.MustCompile(`SimpleNotificationService-\w+`).FindString(api.aws("ReceiveMessage&QueueUrl=q"))
		}
		before := certificate()
		succeeds(t)(nil, s.Reset(t.Context()))
		if after := certificate(); before == "" || after != before {
			t.Errorf("the certificate has changed from %q to %q", before, after)
		}
	})
}

func TestResetNeedsAnAdminWithoutPrefixes(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		admin := []rest.Right{rest.RightAdmin}
		s, api := startTestMode(t, server.Config{Access: server.Access{Token: "first", Tokens: []rest.Token{
			{Name: "tenant", Secret: "tenant", Rights: admin, Prefixes: []string{"shop."}},
			{Name: "worker", Secret: "worker", Rights: []rest.Right{rest.RightConsume}},
		}}})
		for _, path := range resetPaths() {
			for token, status := range map[string]int{"": 401, "tenant": 403, "worker": 403, "first": 200} {
				api.expect(status, "POST", path, "", "Authorization", "Bearer "+token)
			}
		}
		// A reset does not bring back a token that a reload has revoked.
		succeeds(t)(nil, s.Reload(server.Access{Token: "second"}, nil, nil))
		api.expect(http.StatusOK, "POST", "/test/reset", "", "Authorization", "Bearer second")
		api.expect(http.StatusUnauthorized, "POST", "/test/reset", "", "Authorization", "Bearer first")

		for path, want := range emulatorHealth() {
			if got := api.expect(http.StatusOK, "GET", path, ""); !strings.Contains(got, want) || !json.Valid([]byte(got)) {
				t.Errorf("%s: got %s, want JSON with %s", path, got, want)
			}
			api.expect(http.StatusOK, "HEAD", path, "")
		}
	})
}

func TestWebPagesCannotReset(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		_, api := startTestMode(t, server.Config{Access: server.Access{Origins: []string{"https://tests.example"}}})
		api.aws("CreateQueue&QueueName=kept")
		for _, path := range resetPaths() {
			api.expect(http.StatusForbidden, "POST", path, "", "Origin", "https://other.example", "Sec-Fetch-Site", "cross-site")
			api.expect(http.StatusMethodNotAllowed, "GET", path, "")
		}
		api.wantMessages("kept", 0)
		api.expect(http.StatusOK, "POST", "/test/reset", "", "Origin", "https://tests.example", "Sec-Fetch-Site", "cross-site")
	})
}

func TestNormalServerHasNoTestMode(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		api := &testAPI{t: t}
		s := start(t, server.Options{Listener: newNetwork(t).listen(), Intercept: func(h http.Handler) http.Handler { api.Handler = h; return h }})
		api.subscribe("kept", "")
		for _, path := range resetPaths() {
			api.expect(http.StatusNotFound, "POST", path, "")
		}
		for path := range emulatorHealth() {
			api.expect(http.StatusNotFound, "GET", path, "")
		}
		if err := s.Reset(t.Context()); !queue.Is(err, queue.KindInvalid) {
			t.Errorf("got %v, want Invalid", err)
		}
		api.aws("PurgeQueue&QueueUrl=kept")
		api.expect(http.StatusForbidden, "GET", "/?Action=PurgeQueue&QueueUrl=kept", "")
		api.expect(http.StatusBadRequest, "GET", "/?Action=Subscribe&Protocol=http&Endpoint=http://127.0.0.1:1/&TopicArn="+topicARN, "")

		config := server.Config{Access: server.Access{Listen: "127.0.0.1:0"}, TestMode: true}
		if _, err := server.Start(t.Context(), server.Options{Config: config, Meta: memmeta.New(t)}); !queue.Is(err, queue.KindInvalid) {
			t.Errorf("got %v for test mode on given stores, want Invalid", err)
		}
	})
}

func TestPublishReturnsAfterDeliveryInTestMode(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		_, api := startTestMode(t, server.Config{})
		api.subscribe("a", "")
		api.subscribe("b", "")
		api.subscribe("filtered", "&Attributes.entry.2.key=FilterPolicy&Attributes.entry.2.value="+url.QueryEscape(`{"kind":["x"]}`))
		const entry = "&PublishBatchRequestEntries.member."
		for range 10 {
			start := time.Now()
			api.aws("Publish&Message=single&TopicArn=" + topicARN)
			if got := api.aws("ReceiveMessage&QueueUrl=a"); !strings.Contains(got, ">single<") {
				t.Fatalf("a short poll after Publish got %s", got)
			}
			api.aws("PublishBatch&TopicArn=" + topicARN + entry + "1.Id=a" + entry + "1.Message=m" + entry + "2.Id=b" + entry + "2.Message=m")
			api.wantMessages("a", 2)
			api.wantMessages("b", 3)
			api.wantMessages("filtered", 0)
			if waited := time.Since(start); waited > 20*time.Millisecond {
				t.Errorf("two publishes took %v", waited)
			}
			api.aws("PurgeQueue&QueueUrl=a") // there is no cooldown
			api.aws("PurgeQueue&QueueUrl=b")
			time.Sleep(time.Second)
			api.wantMessages("b", 0)
		}
	})
}

func TestPublishDoesNotWaitForBrokenSubscribers(t *testing.T) {
	for name, c := range map[string]struct {
		breakIt func(*testAPI)
		limit   time.Duration
	}{
		"paused topic": {func(a *testAPI) { a.expect(http.StatusOK, "POST", "/v1/topics/events.sns/pause", "{}") }, 0},
		"paused subscription": {func(a *testAPI) {
			name := regexp.MustCompile(`events:([\w-]+)<`).FindStringSubmatch(a.aws("Subscribe&Protocol=sqs&TopicArn=" + topicARN + "&Endpoint=" + queueARNPrefix + "broken"))[1]
			a.expect(http.StatusOK, "POST", "/v1/topics/events.sns/subscriptions/"+name+"/pause", "{}")
		}, 20 * time.Millisecond},
		"missing queue": {func(a *testAPI) { a.aws("DeleteQueue&QueueUrl=broken") }, 300 * time.Millisecond},
		"sealed queue":  {func(a *testAPI) { a.expect(http.StatusOK, "POST", "/v1/topics/broken/seal", "{}") }, 300 * time.Millisecond},
		"full queue": {func(a *testAPI) {
			a.expect(http.StatusOK, "PATCH", "/v1/topics/broken", `{"max_backlog_bytes":1}`)
		}, 300 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				_, api := startTestMode(t, server.Config{})
				api.subscribe("broken", "")
				api.subscribe("working", "")
				c.breakIt(api)
				for i := range 10 {
					start := time.Now()
					api.aws("Publish&Message=m&TopicArn=" + topicARN)
					if waited := time.Since(start); waited > c.limit {
						t.Errorf("publish %d took %v, want at most %v", i, waited, c.limit)
					}
					if c.limit > 0 {
						api.wantMessages("working", i+1)
					}
					time.Sleep(time.Second)
				}
			})
		})
	}
}

func TestPublishToAFullQueueWarnsOrEndsAtAReset(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		_, api := startTestMode(t, server.Config{})
		api.subscribe("full", "")
		api.expect(http.StatusOK, "PATCH", "/v1/topics/full", `{"max_backlog_bytes":1}`)
		api.aws("SendMessage&QueueUrl=full&MessageBody=message")
		time.Sleep(5 * time.Second) // until the backlog has been measured
		const publish = "/?Action=Publish&Message=m&TopicArn=" + topicARN
		if w := api.send("GET", publish, ""); w.Code != http.StatusOK || !strings.Contains(w.Header().Get("Spillway-Warning"), "returning before") {
			t.Errorf("got %d with the headers %v, want a success with a warning", w.Code, w.Header())
		}

		published := make(chan string)
		go func() { published <- api.expect(http.StatusOK, "GET", publish, "") }()
		synctest.Wait()
		start := time.Now()
		api.expect(http.StatusOK, "POST", "/test/reset", "")
		<-published
		if waited := time.Since(start); waited > 10*time.Millisecond {
			t.Errorf("the publish has waited for %v after the reset", waited)
		}
	})
}
