//go:build postgres

package failover

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sns"
	"github.com/aws/aws-sdk-go-v2/service/sqs"

	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/restclient"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

const (
	// longVisibility, in seconds, exceeds wait.Limit. So a claim that no consumer has received stops its queue for the rest of the test.
	longVisibility = 900
	// slowCall is the duration of a webhook's call. Several calls are always running.
	slowCall   = 6 * time.Second
	retryPause = 100 * time.Millisecond
	queueARN   = "arn:aws:sqs:us-east-1:000000000000:"
	deadQueue  = "dead.fifo"
	deadTopic  = "dead-jobs"
)

// quietTraffic sends about one message a second to FIFO queues with a waiting worker, to SNS topics and to a slow webhook, and has
// a schedule. Every message is allowed one delivery, and no consumer fails. The load of the kill loop would hide a lost claim or
// signal, because its claims soon expire, and its next message wakes the consumers.
type quietTraffic struct {
	t       *testing.T
	api     *restclient.Client
	sqs     *sqs.Client
	sns     *sns.Client
	streams []*stream
	// occurrences counts the deliveries of the schedule.
	occurrences atomic.Int64
	// sending is held for reading during each send, and for writing while the senders are paused.
	sending sync.RWMutex
	clients sync.WaitGroup
}

// stream is a sequence of messages whose bodies are the numbers from 1.
type stream struct {
	kind, name string
	// sent is the number of the newest message. Its sender repeats it until it is acknowledged.
	sent atomic.Int64

	mu       sync.Mutex
	received []int64
}

func (s *stream) record(body string) {
	n, _ := strconv.ParseInt(body, 10, 64) // 0 fails the check
	s.mu.Lock()
	defer s.mu.Unlock()
	s.received = append(s.received, n)
	if s.kind == "webhook" { // its calls are concurrent
		slices.Sort(s.received)
	}
}

func (s *stream) snapshot() []int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.received)
}

func startQuietTraffic(t *testing.T, c *cluster) *quietTraffic {
	client, endpoint := &http.Client{Transport: c}, aws.String(balancerURL)
	q := &quietTraffic{
		t: t, api: &restclient.Client{HTTP: client, URL: func() string { return balancerURL }},
		sqs: sqs.New(sqs.Options{Region: "us-east-1", BaseEndpoint: endpoint, HTTPClient: client, Retryer: aws.NopRetryer{}}),
		sns: sns.New(sns.Options{Region: "us-east-1", BaseEndpoint: endpoint, HTTPClient: client, Retryer: aws.NopRetryer{}}),
	}
	t.Cleanup(q.clients.Wait)
	q.createQueue(deadQueue, map[string]string{})
	for i := range 8 {
		q.addQueue(fmt.Sprintf("queue%d.fifo", i))
	}
	for i := range 2 {
		q.addSNSTopic(fmt.Sprintf("events%d.fifo", i))
	}
	q.put(deadTopic, `{}`)
	q.addSlowWebhook("jobs")
	q.addWebhook("ticks", `{}`, func(context.Context, string) { q.occurrences.Add(1) })
	q.put("ticks/schedules/second", `{"interval":1,"message":{"body":"tick"}}`)
	return q
}

func (q *quietTraffic) addQueue(name string) {
	s := &stream{kind: "SQS", name: name}
	url := q.startWorker(s)
	q.startSender(s, func(ctx context.Context, body string) error {
		_, err := q.sqs.SendMessage(ctx, &sqs.SendMessageInput{QueueUrl: url, MessageBody: &body, MessageGroupId: &name, MessageDeduplicationId: &body})
		return err
	})
}

func (q *quietTraffic) addSNSTopic(name string) {
	s := &stream{kind: "SNS", name: "from-" + name}
	q.startWorker(s)
	topic, err := q.sns.CreateTopic(q.t.Context(), &sns.CreateTopicInput{Name: &name, Attributes: map[string]string{"FifoTopic": "true"}})
	must(q.t, err)
	_, err = q.sns.Subscribe(q.t.Context(), &sns.SubscribeInput{
		TopicArn: topic.TopicArn, Protocol: aws.String("sqs"), Endpoint: aws.String(queueARN + s.name),
		Attributes: map[string]string{"RawMessageDelivery": "true"},
	})
	must(q.t, err)
	q.startSender(s, func(ctx context.Context, body string) error {
		_, err := q.sns.Publish(ctx, &sns.PublishInput{TopicArn: topic.TopicArn, Message: &body, MessageGroupId: &name, MessageDeduplicationId: &body})
		return err
	})
}

func (q *quietTraffic) addSlowWebhook(topic string) {
	s := &stream{kind: "webhook", name: topic}
	q.addWebhook(topic, `{"max_deliveries":1,"dead_letter_topic":"`+deadTopic+`"}`, func(ctx context.Context, body string) {
		s.record(body)
		if backoff.Sleep(ctx, slowCall) != nil && q.t.Context().Err() == nil {
			q.t.Errorf("the webhook's call for message %s was cut off", body)
		}
	})
	q.startSender(s, func(ctx context.Context, body string) error {
		var response wire.ProduceAnswer
		request := json.RawMessage(fmt.Sprintf(`{"messages":[{"body":%q,"dedup_id":%[1]q}]}`, body))
		err := q.api.Call(ctx, http.MethodPost, "/v1/topics/"+topic+"/messages", request, &response)
		if err == nil && response.Results[0].Error != nil {
			return errors.New(response.Results[0].Error.Message)
		}
		return err
	})
}

func (q *quietTraffic) addWebhook(topic, subscription string, handle func(ctx context.Context, body string)) {
	hook := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		var event struct{ Records []struct{ Body string } }
		if err := json.NewDecoder(r.Body).Decode(&event); err != nil || len(event.Records) != 1 {
			q.t.Errorf("the webhook got %d messages and the error %v, want one message", len(event.Records), err)
			return
		}
		handle(r.Context(), event.Records[0].Body)
	}))
	q.t.Cleanup(hook.Close)
	q.put(topic, `{"dedup_window":600}`)
	q.put(topic+"/subscriptions/main", subscription)
	q.put(topic+"/subscriptions/main/trigger", fmt.Sprintf(
		`{"batch_size":1,"concurrency":20,"timeout":%d,"webhook":{"url":%q,"secret":"whsec_testtesttesttesttesttesttesttest"}}`, longVisibility/3, hook.URL))
}

func (q *quietTraffic) put(path, body string) {
	q.t.Helper()
	must(q.t, q.api.Call(q.t.Context(), http.MethodPut, "/v1/topics/"+path, json.RawMessage(body), nil))
}

func (q *quietTraffic) createQueue(name string, attributes map[string]string) (url *string) {
	attributes["FifoQueue"] = "true"
	created, err := q.sqs.CreateQueue(q.t.Context(), &sqs.CreateQueueInput{QueueName: &name, Attributes: attributes})
	must(q.t, err)
	return created.QueueUrl
}

// startWorker creates the stream's queue, and consumes it.
func (q *quietTraffic) startWorker(s *stream) (url *string) {
	url = q.createQueue(s.name, map[string]string{
		"VisibilityTimeout": strconv.Itoa(longVisibility),
		"RedrivePolicy":     `{"maxReceiveCount":1,"deadLetterTargetArn":"` + queueARN + deadQueue + `"}`,
	})
	ctx := q.t.Context()
	q.clients.Go(func() {
		for backoff.Sleep(ctx, retryPause) == nil {
			received, err := q.sqs.ReceiveMessage(ctx, &sqs.ReceiveMessageInput{QueueUrl: url, MaxNumberOfMessages: 10, WaitTimeSeconds: 20})
			if err != nil {
				continue
			}
			for _, m := range received.Messages {
				retry(ctx, func() error {
					_, err := q.sqs.DeleteMessage(ctx, &sqs.DeleteMessageInput{QueueUrl: url, ReceiptHandle: m.ReceiptHandle})
					return err
				})
				s.record(*m.Body)
			}
		}
	})
	return url
}

func (q *quietTraffic) startSender(s *stream, send func(ctx context.Context, body string) error) {
	q.streams = append(q.streams, s)
	ctx, rng := q.t.Context(), seed.Rand(q.t)
	q.clients.Go(func() {
		for backoff.Sleep(ctx, time.Duration(500+rng.IntN(500))*time.Millisecond) == nil {
			q.sending.RLock()
			body := strconv.FormatInt(s.sent.Add(1), 10)
			retry(ctx, func() error { return send(ctx, body) })
			q.sending.RUnlock()
		}
	})
}

func retry(ctx context.Context, call func() error) {
	for call() != nil {
		if backoff.Sleep(ctx, retryPause) != nil {
			return
		}
	}
}

// awaitProgress waits until every stream has delivered a message that is not sent yet, and the schedule an occurrence.
// It logs how long each kind took, which includes up to a second until the next send.
func (q *quietTraffic) awaitProgress(after string) {
	q.t.Helper()
	start, occurrences := time.Now(), q.occurrences.Load()
	next := make(map[*stream]int64)
	for _, s := range q.streams {
		next[s] = s.sent.Load() + 1
	}
	took := make(map[string]time.Duration)
	wait.NoError(q.t, "new messages after "+after, func() error {
		var stalled []string
		elapsed := time.Since(start).Round(100 * time.Millisecond)
		if q.occurrences.Load() == occurrences {
			stalled, took["schedule"] = append(stalled, "the schedule"), elapsed
		}
		for _, s := range q.streams {
			if !slices.Contains(s.snapshot(), next[s]) {
				stalled, took[s.kind] = append(stalled, s.name), elapsed
			}
		}
		if len(stalled) > 0 {
			return fmt.Errorf("stalled: %s", strings.Join(stalled, ", "))
		}
		return nil
	})
	q.t.Logf("new messages after %s: %v", after, took)
}

// whileDrained pauses the senders, checks that every message has been delivered once and settled, and calls f. Workers keep polling.
func (q *quietTraffic) whileDrained(f func()) {
	q.t.Helper()
	q.sending.Lock()
	defer q.sending.Unlock()
	for _, s := range q.streams {
		wait.For(q.t, "the messages of "+s.name, func() bool { return int64(len(s.snapshot())) >= s.sent.Load() })
		if s.kind == "webhook" {
			q.awaitSettled(s.name)
		}
		for i, n := range s.snapshot() {
			if n != int64(i+1) {
				q.t.Fatalf("%s delivered %v, want 1 to %d", s.name, s.snapshot(), s.sent.Load())
			}
		}
	}
	for _, topic := range []string{deadQueue, deadTopic} {
		var dead wire.MessageList
		must(q.t, q.api.Call(q.t.Context(), http.MethodGet, "/v1/topics/"+topic+"/messages", nil, &dead))
		if len(dead.Messages) > 0 {
			q.t.Errorf("%s has %d dead letters", topic, len(dead.Messages))
		}
	}
	f()
}

func (q *quietTraffic) awaitSettled(topic string) {
	wait.For(q.t, "the webhook's messages to be settled", func() bool {
		var sub wire.Subscription
		err := q.api.Call(q.t.Context(), http.MethodGet, "/v1/topics/"+topic+"/subscriptions/main", nil, &sub)
		return err == nil && sub.Status.Ready+sub.Status.InFlight == 0
	})
}
