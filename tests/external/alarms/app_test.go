//go:build postgres

package alarms

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	endpoint = "http://127.0.0.1"
	// worker is the name of each subscription that is created through the HTTP API.
	worker = "worker"
	// keys is the number of keys among which app.produce alternates.
	keys = 5
)

// app is the producer and the consumer of one workload. Its goroutines run until ctx ends.
type app struct {
	t        *testing.T
	ctx      context.Context
	name     string
	http     *http.Client
	client   *client.Client
	running  *sync.WaitGroup
	produced atomic.Int64
}

// check fails the test if the last result of a call is an error, unless the end of the run has interrupted the call.
func (a *app) check(results ...any) {
	a.t.Helper()
	if err, _ := results[len(results)-1].(error); err != nil && a.ctx.Err() == nil {
		a.t.Errorf("%s: %v", a.name, err)
	}
}

// sleep returns false if the run has ended.
func (a *app) sleep(d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-a.ctx.Done():
		return false
	}
}

func (a *app) after(d time.Duration, f func()) {
	a.running.Go(func() {
		if a.sleep(d) {
			f()
		}
	})
}

// every calls f now, and then once in each period.
func (a *app) every(period time.Duration, f func()) {
	a.running.Go(func() {
		for next := time.Now(); a.sleep(time.Until(next)); next = next.Add(period) {
			f()
		}
	})
}

func (a *app) request(method, path string, header http.Header, body string) []byte {
	req, err := http.NewRequestWithContext(a.ctx, method, endpoint+path, strings.NewReader(body))
	if err != nil {
		a.check(err)
		return nil
	}
	req.Header = header
	resp, err := a.http.Do(req)
	if err != nil {
		a.check(err)
		return nil
	}
	defer func() { _ = resp.Body.Close() }()
	data, err := io.ReadAll(resp.Body)
	if err == nil && resp.StatusCode >= 300 {
		err = fmt.Errorf("%s %s %s: %s: %s", method, path, body, resp.Status, data)
	}
	a.check(err)
	return data
}

func (a *app) put(path, body string) {
	a.request("PUT", "/v1/topics/"+path, http.Header{"Content-Type": {"application/json"}}, body)
}

// create creates the topic and its subscription, with settings in JSON.
func (a *app) create(topic, subscription string) {
	a.put(a.name, topic)
	a.put(a.name+"/subscriptions/"+worker, subscription)
}

func (a *app) createWithDeadLetters() {
	a.put(a.name+".failed", `{}`)
	a.put(a.name+".failed/subscriptions/redrive", `{}`)
	a.create(`{}`, fmt.Sprintf(`{"max_deliveries": 5, "dead_letter_topic": %q}`, a.name+".failed"))
}

func (a *app) send(messages ...client.Message) {
	results, err := a.client.Produce(a.ctx, a.name, messages, client.Guard{})
	a.check(err)
	for _, result := range results {
		a.check(result.Err)
	}
}

// produce sends messages whose bodies are consecutive numbers.
func (a *app) produce(count int) {
	messages := make([]client.Message, count)
	for i := range messages {
		n := a.produced.Add(1)
		messages[i] = client.Message{Key: fmt.Append(nil, "key-", n%keys), Body: strconv.AppendInt(nil, n, 10)}
	}
	a.send(messages...)
}

func (a *app) produceEvery(period time.Duration, count int) {
	a.every(period, func() { a.produce(count) })
}

func (a *app) produceKey(key string, count int) {
	messages := make([]client.Message, count)
	for i := range messages {
		messages[i] = client.Message{Key: []byte(key), Body: []byte("job")}
	}
	a.send(messages...)
}

func (a *app) runConsumer(o client.ConsumerOptions, handler client.Handler) {
	consumer, err := client.NewConsumer(a.client, a.name, worker, o)
	if err == nil {
		err = consumer.Run(a.ctx, handler)
	}
	a.check(err)
}

// consume starts a worker of the Go SDK.
func (a *app) consume(parallelism int, handler client.Handler) {
	a.running.Go(func() { a.runConsumer(client.ConsumerOptions{Parallelism: parallelism, Wait: queue.MaxWait}, handler) })
}

// consumeIntermittently starts a worker that takes messages for uptime, finishes them, and returns after downtime.
func (a *app) consumeIntermittently(uptime, downtime time.Duration, handler client.Handler) {
	start := time.Now()
	for range parallelism {
		a.running.Go(func() {
			for a.ctx.Err() == nil && !a.t.Failed() {
				if into := time.Since(start) % (uptime + downtime); into >= uptime {
					a.sleep(uptime + downtime - into)
				}
				messages, err := a.client.Claim(a.ctx, a.name, worker, client.ClaimOptions{MaxMessages: 1, Wait: queue.MaxWait, VisibilityTimeout: duration})
				a.check(err)
				for _, m := range messages {
					if receipts := []client.Receipt{m.Receipt}; handler(a.ctx, m) == nil {
						a.check(a.client.Ack(a.ctx, a.name, worker, receipts))
					} else {
						a.check(a.client.Release(a.ctx, a.name, worker, receipts, client.ReleaseOptions{}))
					}
				}
			}
		})
	}
}

// drain runs a worker until the subscription is empty.
func (a *app) drain() {
	a.runConsumer(client.ConsumerOptions{StopWhenEmpty: true, Wait: time.Second}, succeed)
}

func queueURL(name string) string { return endpoint + "/000000000000/" + name }

func queueARN(name string) string { return "arn:aws:sqs:us-east-1:000000000000:" + name }

// sqs calls an action of the SQS API, and decodes its response into out unless that is nil.
func (a *app) sqs(action string, in map[string]any, out any) {
	body, err := json.Marshal(in)
	a.check(err)
	header := http.Header{"Content-Type": {"application/x-amz-json-1.0"}, "X-Amz-Target": {"AmazonSQS." + action}}
	data := a.request("POST", "/", header, string(body))
	if out != nil {
		a.check(json.Unmarshal(data, out))
	}
}

// sns calls an action of the SNS API with pairs of names and values.
func (a *app) sns(action string, parameters ...string) {
	form := url.Values{"Action": {action}, "Version": {"2010-03-31"}}
	for i := 0; i < len(parameters); i += 2 {
		form.Set(parameters[i], parameters[i+1])
	}
	a.request("POST", "/", http.Header{"Content-Type": {"application/x-www-form-urlencoded"}}, form.Encode())
}

func (a *app) createQueue(name string, attributes map[string]string) {
	a.sqs("CreateQueue", map[string]any{"QueueName": name, "Attributes": attributes}, nil)
}

func (a *app) sendToQueue() {
	a.sqs("SendMessage", map[string]any{"QueueUrl": queueURL(a.name), "MessageBody": "job"}, nil)
}

// receiveOnce takes a message for the given number of seconds, and never deletes it.
func (a *app) receiveOnce(visibility int) {
	a.sqs("ReceiveMessage", map[string]any{"QueueUrl": queueURL(a.name), "VisibilityTimeout": visibility}, nil)
}

// receiveFromQueue starts an SQS worker that takes one message at a time, and deletes it if handle returns true.
func (a *app) receiveFromQueue(handle func() bool) {
	a.running.Go(func() {
		for a.ctx.Err() == nil && !a.t.Failed() {
			var out struct {
				Messages []struct{ ReceiptHandle string }
			}
			a.sqs("ReceiveMessage", map[string]any{"QueueUrl": queueURL(a.name), "WaitTimeSeconds": 20}, &out)
			for _, m := range out.Messages {
				if handle() {
					a.sqs("DeleteMessage", map[string]any{"QueueUrl": queueURL(a.name), "ReceiptHandle": m.ReceiptHandle}, nil)
				}
			}
		}
	})
}
