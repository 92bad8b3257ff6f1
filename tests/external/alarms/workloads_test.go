//go:build postgres

package alarms

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// A workload owns the topics whose names begin with its name and continue, if at all, with a dot or an underscore.
type workload struct {
	name string
	// explanation is the code of a symptom that the overview must show at some time. It may be empty.
	explanation string
	// severity is that of an incident's row at the end, and empty for a healthy workload.
	severity string
	// cause, unless empty, is the code of every error of the incident, and errorBy the time by which it must be one.
	cause   string
	errorBy time.Duration
	start   func(a *app)
}

const (
	ordered = `{"ordering": "key"}`
	slowJob = 5 * time.Minute
)

var errTransient = errors.New("connection reset")

// healthy are workloads that lose nothing, and finish every message within the time that they accept.
var healthy = []workload{
	{name: "steady", start: func(a *app) {
		a.create(`{}`, `{}`)
		a.produceEvery(10*time.Second, 2)
		a.consume(8, succeed)
	}},
	{name: "idle", start: func(a *app) {
		a.create(`{}`, `{}`)
	}},
	{name: "rare", start: func(a *app) {
		a.create(`{}`, `{}`)
		a.produceEvery(20*time.Minute, 1)
		a.consume(8, succeed)
	}},
	{name: "nightly", explanation: wire.ProblemNoConsumer, start: func(a *app) {
		a.create(`{}`, `{"max_latency": 86400}`)
		a.produceEvery(30*time.Second, 2)
	}},
	{name: "every-10-minutes", explanation: wire.ProblemNoConsumer, start: func(a *app) {
		a.create(`{}`, `{}`)
		a.produceEvery(30*time.Second, 2)
		a.every(10*time.Minute, a.drain)
	}},
	{name: "every-30-minutes", explanation: wire.ProblemNoConsumer, start: func(a *app) {
		a.create(`{}`, `{"max_latency": 2100}`)
		a.produceEvery(30*time.Second, 2)
		a.every(30*time.Minute, a.drain)
	}},
	{name: "filtered", start: func(a *app) {
		a.create(`{"retention": {"age": 60}}`, `{"filter": {"headers": {"kind": ["refund"]}}}`)
		a.produceEvery(20*time.Second, 2)
	}},
	{name: "flaky", explanation: wire.ProblemBackoff, start: func(a *app) {
		a.create(`{}`, `{"backoff": [40]}`)
		a.produceEvery(20*time.Second, 25)
		a.consume(8, failOnce(50))
	}},
	{name: "flaky-ordered", explanation: wire.ProblemKeyBlocked, start: func(a *app) {
		a.create(`{}`, `{"ordering": "key", "backoff": [40]}`)
		a.produceEvery(20*time.Second, 10)
		a.consume(8, failOnce(20))
	}},
	{name: "filtered-poison", explanation: wire.ProblemBackoff, start: func(a *app) {
		a.create(`{}`, `{"filter": {"headers": {"kind": ["refund"]}}, "max_latency": 7200}`)
		a.send(refund(poison), refund(poison), refund(poison))
		a.every(20*time.Second, func() { a.send(client.Message{Body: []byte("order")}, refund("job")) })
		a.consume(8, func(ctx context.Context, m *client.Received) error {
			if string(m.Body) == poison {
				return fail(ctx, m)
			}
			return nil
		})
	}},
	{name: "long-job", start: func(a *app) {
		a.create(`{}`, `{}`)
		a.produceEvery(7*time.Minute, 1)
		a.consume(1, a.work(slowJob))
	}},
	{name: "long-job-pool", start: func(a *app) {
		a.create(`{}`, `{}`)
		a.produceEvery(10*time.Minute, 16)
		a.consume(8, a.work(slowJob))
	}},
	{name: "long-job-backlog", start: func(a *app) {
		a.create(`{}`, `{"max_latency": 1800}`)
		a.produceEvery(20*time.Minute, 8)
		a.consume(2, a.work(slowJob))
	}},
	{name: "long-job-ordered", explanation: wire.ProblemKeyHeld, start: func(a *app) {
		a.create(`{}`, ordered)
		a.every(12*time.Minute, func() {
			a.produceKey("account", 1)
			a.sleep(time.Minute)
			a.produceKey("account", 1)
		})
		a.consume(2, a.work(slowJob))
	}},
	{name: "long-job-sqs", start: func(a *app) {
		a.createQueue(a.name, map[string]string{"VisibilityTimeout": "600"})
		a.every(6*time.Minute, a.sendToQueue)
		a.receiveFromQueue(func() bool { return a.sleep(slowJob) })
	}},
	{name: "declared-long-job-sqs", start: func(a *app) {
		a.createQueue(a.name, map[string]string{"VisibilityTimeout": "3600"})
		a.every(20*time.Minute, a.sendToQueue)
		a.receiveFromQueue(func() bool { return a.sleep(28 * time.Minute) })
	}},
	{name: "declared-long-redelivery-sqs", start: func(a *app) {
		a.createQueue(a.name, map[string]string{"VisibilityTimeout": "3600"})
		a.sendToQueue()
		a.receiveOnce(1)
		a.sleep(2 * time.Second)
		a.receiveOnce(3600)
		a.every(20*time.Second, a.sendToQueue)
		a.receiveFromQueue(func() bool { return true })
	}},
	{name: "long-job-sqs-backlog", start: func(a *app) {
		a.createQueue(a.name, map[string]string{"VisibilityTimeout": "600"})
		a.every(11*time.Minute, func() {
			a.sendToQueue()
			a.sendToQueue()
		})
		a.receiveFromQueue(func() bool { return a.sleep(slowJob) })
	}},
	{name: "short-pause", explanation: wire.ProblemPaused, start: func(a *app) {
		a.create(`{}`, `{}`)
		a.produceEvery(30*time.Second, 1)
		a.consume(8, succeed)
		a.after(5*time.Minute, func() { a.check(a.client.PauseSubscription(a.ctx, a.name, worker)) })
		a.after(15*time.Minute, func() { a.check(a.client.ResumeSubscription(a.ctx, a.name, worker)) })
	}},
	{name: "maintenance", explanation: wire.ProblemPaused, start: func(a *app) {
		a.create(`{}`, `{"max_latency": 7200}`)
		a.check(a.client.PauseSubscription(a.ctx, a.name, worker))
		a.produceEvery(30*time.Second, 1)
	}},
	{name: "limited-burst", explanation: wire.ProblemRateLimited, start: func(a *app) {
		a.create(`{}`, `{"rate_limit": {"deliveries": 6, "period": 60}}`)
		a.produceEvery(20*time.Minute, 80)
		a.consume(8, succeed)
	}},
	{name: "limited-hourly", explanation: wire.ProblemRateLimited, start: func(a *app) {
		a.create(`{}`, `{"rate_limit": {"deliveries": 20, "period": 3600}, "max_latency": 7200}`)
		a.produce(20)
		a.consume(8, succeed)
	}},
	{name: "limited-key", explanation: wire.ProblemRateLimited, start: func(a *app) {
		a.create(`{}`, `{"rate_limit_per_key": {"deliveries": 6, "period": 60}}`)
		a.every(15*time.Minute, func() { a.produceKey("tenant", 60) })
		a.produceEvery(30*time.Second, 1)
		a.consume(8, succeed)
	}},
	{name: "burst", start: func(a *app) {
		a.create(`{}`, `{}`)
		a.produceEvery(30*time.Second, 1)
		a.after(5*time.Minute, func() { a.produce(120) })
		a.consume(1, a.work(5*time.Second))
	}},
	{name: "rush-hour", start: func(a *app) { // messages arrive at twice the capacity for five minutes
		a.create(`{}`, `{}`)
		a.every(20*time.Minute, func() {
			for range 10 {
				a.produce(6)
				a.sleep(30 * time.Second)
			}
		})
		a.consume(1, a.work(10*time.Second))
	}},
	{name: "delayed", start: func(a *app) {
		a.create(`{"default_delay": 1200, "max_delay": 3600}`, `{}`)
		a.produceEvery(time.Minute, 1)
		a.consume(8, succeed)
	}},
	{name: "short-ttl", start: func(a *app) {
		a.create(`{"default_ttl": 20}`, `{}`)
		a.produceEvery(15*time.Second, 1)
		a.consume(8, succeed)
	}},
	{name: "unused-dead-letters", start: func(a *app) {
		a.createWithDeadLetters()
		a.produceEvery(30*time.Second, 1)
		a.consume(8, succeed)
	}},
	{name: "deployment", explanation: wire.ProblemNoConsumer, start: func(a *app) {
		a.create(`{}`, `{}`)
		a.produceEvery(20*time.Second, 1)
		a.after(3*time.Minute, func() { a.consume(8, succeed) })
	}},
}

// tolerable are workloads in which every delivery fails for a while, or a few messages expire.
var tolerable = []workload{
	{name: "deliberate-retry", explanation: wire.ProblemBackoff, start: func(a *app) {
		a.create(`{}`, `{}`)
		a.produceEvery(time.Minute, 1)
		a.consume(8, func(_ context.Context, m *client.Received) error {
			if m.Attempt <= 3 {
				return client.RetryAfter(2*time.Minute, errors.New("the export is not ready"))
			}
			return nil
		})
	}},
	{name: "polling", explanation: wire.ProblemBackoff, start: func(a *app) { // minutes pass between two successes
		a.create(`{}`, `{}`)
		a.produceEvery(3*time.Minute, 1)
		a.consume(8, func(_ context.Context, m *client.Received) error {
			if m.Attempt <= 4 || m.Attempt <= 6 && number(m) > 1 {
				return client.RetryAfter(2*time.Minute, errors.New("the export is not ready"))
			}
			return nil
		})
	}},
	{name: "rare-expiry", explanation: wire.ProblemFallingBehind, start: func(a *app) {
		a.create(`{"default_ttl": 20}`, `{}`)
		a.produceEvery(10*time.Second, 3)
		a.produceEvery(4*time.Minute, 20)
		a.consumeIntermittently(duration, 0, a.work(4500*time.Millisecond))
	}},
}

// incidents lose messages, or hold them for longer than the default accepts.
var incidents = []workload{
	{name: "all-fail", severity: wire.SeverityError, start: func(a *app) {
		a.create(`{}`, `{}`)
		a.produceEvery(time.Minute, 1)
		a.consume(8, fail)
	}},
	{name: "all-fail-sqs", severity: wire.SeverityError, start: func(a *app) {
		a.createQueue(a.name, map[string]string{"VisibilityTimeout": "60"})
		a.every(3*time.Minute, a.sendToQueue)
		a.receiveFromQueue(func() bool { return false })
	}},
	{name: "all-fail-filtered", severity: wire.SeverityError, cause: wire.ProblemBackoff, errorBy: 16 * time.Minute, start: func(a *app) {
		a.create(`{}`, `{"filter": {"headers": {"kind": ["refund"]}}}`)
		a.produceEvery(20*time.Second, 2)
		a.every(time.Minute, func() { a.send(refund("job")) })
		a.consume(8, fail)
	}},
	{name: "all-fail-dead-letters", severity: wire.SeverityError, cause: wire.ProblemDeadLetters, errorBy: 5 * time.Minute, start: func(a *app) {
		a.createWithDeadLetters()
		a.produceEvery(50*time.Second, 4)
		a.consume(8, fail)
	}},
	{name: "bad-deployment", severity: wire.SeverityError, cause: wire.ProblemBackoff, errorBy: 27 * time.Minute, start: func(a *app) {
		a.create(`{}`, `{}`)
		a.produceEvery(time.Minute, 1)
		deployed := time.Now().Add(10 * time.Minute)
		a.consume(8, func(ctx context.Context, m *client.Received) error {
			if time.Now().After(deployed) {
				return fail(ctx, m)
			}
			return nil
		})
	}},
	{name: "slow-consumer", severity: wire.SeverityError, start: func(a *app) {
		a.create(`{}`, `{}`)
		a.produceEvery(20*time.Second, 6)
		a.consume(1, a.work(20*time.Second))
	}},
	{name: "over-rate-limit", severity: wire.SeverityError, explanation: wire.ProblemRateLimited, start: func(a *app) {
		a.create(`{}`, `{"rate_limit": {"deliveries": 3, "period": 60}}`)
		a.produceEvery(20*time.Second, 10)
		a.consume(8, succeed)
	}},
	{name: "crashed-consumer", severity: wire.SeverityError, explanation: wire.ProblemNoConsumer, start: func(a *app) {
		a.create(`{}`, `{}`)
		a.produceEvery(30*time.Second, 1)
		a.after(time.Minute, a.drain)
	}},
	{name: "retention", severity: wire.SeverityWarning, start: func(a *app) {
		a.create(`{"retention": {"age": 300}}`, `{}`)
		a.produce(100)
	}},
	{name: "topic-ttl", severity: wire.SeverityError, start: func(a *app) {
		a.create(`{"default_ttl": 20}`, `{}`)
		a.produceEvery(7*time.Second, 1)
	}},
	{name: "message-ttl", severity: wire.SeverityError, start: func(a *app) {
		a.create(`{}`, `{}`)
		a.every(7*time.Second, func() { a.send(client.Message{Body: []byte("code"), TTL: 20 * time.Second}) })
	}},
	{name: "slow-consumer-ttl", severity: wire.SeverityError, cause: wire.ProblemFallingBehind, errorBy: 4 * time.Minute, start: func(a *app) {
		a.create(`{"default_ttl": 20}`, `{}`)
		a.produceEvery(4*time.Second, 1)
		a.consume(1, a.work(12*time.Second))
	}},
	{name: "hung-pool", severity: wire.SeverityError, start: func(a *app) {
		a.create(`{}`, `{}`)
		a.produceEvery(time.Minute, 1)
		a.consume(2, a.work(2*duration))
	}},
	{name: "hung-without-key", severity: wire.SeverityWarning, start: func(a *app) {
		a.create(`{}`, `{}`)
		a.send(client.Message{Body: []byte(poison)})
		a.every(20*time.Second, func() { a.send(client.Message{Body: []byte("job")}) })
		a.consume(8, a.hangOnPoison)
	}},
	{name: "hung-key", severity: wire.SeverityError, start: func(a *app) { // the key's later messages are in the same claim
		a.create(`{}`, ordered)
		a.produceEvery(20*time.Second, 2)
		a.consume(8, a.hangOnPoison)
		a.after(2*time.Minute, func() {
			messages := []client.Message{{Key: []byte("account"), Body: []byte(poison)}}
			for range 20 {
				messages = append(messages, client.Message{Key: []byte("account"), Body: []byte("later")})
			}
			a.send(messages...)
		})
	}},
	{name: "hung-key-released", severity: wire.SeverityError, start: func(a *app) { // the same worker claims the message again
		a.create(`{}`, ordered)
		a.send(client.Message{Key: []byte("account"), Body: []byte(poison)})
		a.after(time.Minute, func() { a.produceKey("account", 20) })
		a.produceEvery(20*time.Second, 2)
		a.consume(8, a.hangOnPoison)
		for _, at := range []time.Duration{12 * time.Minute, 32 * time.Minute} {
			a.after(at, func() {
				a.check(a.client.ChangePending(a.ctx, a.name, worker, client.PendingRequest{Action: "release", All: true}))
			})
		}
	}},
	{name: "hung-redelivery-sqs", severity: wire.SeverityWarning, explanation: wire.ProblemMessageHeld, start: func(a *app) {
		a.createQueue(a.name, map[string]string{"VisibilityTimeout": "1200"})
		a.sendToQueue()
		a.receiveOnce(1)
		a.sleep(2 * time.Second)
		a.receiveOnce(3600)
		a.every(20*time.Second, a.sendToQueue)
		a.receiveFromQueue(func() bool { return true })
	}},
	{name: "dead-letters", severity: wire.SeverityWarning, start: func(a *app) {
		a.createWithDeadLetters()
		a.produceEvery(30*time.Second, 2)
		a.consume(8, func(_ context.Context, m *client.Received) error {
			if n := number(m); n < 50 && n%2 == 0 {
				return client.DeadLetter(fmt.Errorf("card %d was declined", n))
			}
			return nil
		})
	}},
	{name: "dead-letters-sqs", severity: wire.SeverityWarning, start: func(a *app) {
		a.createQueue(a.name+"_dlq", nil)
		policy := fmt.Sprintf(`{"deadLetterTargetArn": %q, "maxReceiveCount": 2}`, queueARN(a.name+"_dlq"))
		a.createQueue(a.name, map[string]string{"RedrivePolicy": policy})
		for range 5 {
			a.sendToQueue()
		}
		a.receiveFromQueue(func() bool { return false })
	}},
	{name: "missing-sns-queue", severity: wire.SeverityError, explanation: wire.ProblemTriggerFailing, start: func(a *app) {
		a.createQueue(a.name+"_queue", nil)
		topic := "arn:aws:sns:us-east-1:000000000000:" + a.name
		a.sns("CreateTopic", "Name", a.name)
		a.sns("Subscribe", "TopicArn", topic, "Protocol", "sqs", "Endpoint", queueARN(a.name+"_queue"))
		a.sqs("DeleteQueue", map[string]any{"QueueUrl": queueURL(a.name + "_queue")}, nil)
		a.every(30*time.Second, func() { a.sns("Publish", "TopicArn", topic, "Message", "welcome") })
	}},
}

// poison is the body on which hangOnPoison hangs.
const poison = "poison"

func refund(body string) client.Message {
	return client.Message{Body: []byte(body), Headers: map[string]string{"kind": "refund"}}
}

func succeed(context.Context, *client.Received) error { return nil }

func fail(context.Context, *client.Received) error { return errors.New("KeyError: 'email'") }

// failOnce fails the first attempt of every nth message.
func failOnce(n int) client.Handler {
	return func(_ context.Context, m *client.Received) error {
		if m.Attempt == 1 && number(m)%n == 0 {
			return errTransient
		}
		return nil
	}
}

// number returns the position of a message among those of app.produce.
func number(m *client.Received) int {
	n, _ := strconv.Atoi(string(m.Body))
	return n
}

// work returns a handler that takes the given time, even if its claim is lost.
func (a *app) work(d time.Duration) client.Handler {
	return func(context.Context, *client.Received) error {
		a.sleep(d)
		return nil
	}
}

func (a *app) hangOnPoison(_ context.Context, m *client.Received) error {
	if string(m.Body) == poison {
		<-a.ctx.Done()
	}
	return nil
}
