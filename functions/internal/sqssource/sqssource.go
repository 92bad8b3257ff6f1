// Package sqssource stores the messages that a Lambda event source mapping reads from an SQS queue. It is separate from
// package host so that only the produce archive links it.
//
// Invariants:
//   - Lambda deletes every message that the response does not list, so the response lists all that may not be stored.
//   - A message is produced only after the earlier messages of its FIFO group in the event are stored.
//   - Nothing in an event selects the topic.
package sqssource

import (
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/aws/aws-lambda-go/events"

	"github.com/spillway-mq/spillway/functions/internal/host"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/core/quota"
	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/transport/sqsimport"
	"github.com/spillway-mq/spillway/internal/transport/sqsmsg"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Source stores SQS events in one topic.
type Source struct {
	Host  *host.Host
	Topic string
}

// maxRequestMessages divides a large event, which can have 10,000 messages. Each needs a write of its own in a topic with
// a dedup window, so one request for all could run out of time at every delivery, and store nothing.
const maxRequestMessages = 1000

// maxThrottledAttempts take about ten seconds.
const maxThrottledAttempts = 6

// Handle stores the messages of an event and returns those that SQS must deliver again. It never returns an error,
// because Lambda would then retry the stored messages too.
func (s Source) Handle(ctx context.Context, event events.SQSEvent) (events.SQSEventResponse, error) {
	ctx, cancel := host.Budget(ctx)
	defer cancel()
	failures := []events.SQSBatchItemFailure{}
	failedGroups := map[string]bool{}
	for _, round := range splitIntoRounds(event.Records) {
		var ready []events.SQSMessage
		for _, m := range round {
			if failedGroups[groupOf(m)] {
				failures = append(failures, events.SQSBatchItemFailure{ItemIdentifier: m.MessageId})
			} else {
				ready = append(ready, m)
			}
		}
		for request := range slices.Chunk(ready, maxRequestMessages) {
			for _, m := range s.store(ctx, request) {
				failedGroups[groupOf(m)] = true
				failures = append(failures, events.SQSBatchItemFailure{ItemIdentifier: m.MessageId})
			}
		}
	}
	if len(failures) > 0 {
		s.Host.ReportProblem("messages from an SQS source could not be stored; the function's log has the error")
	}
	return events.SQSEventResponse{BatchItemFailures: failures}, nil
}

// splitIntoRounds puts the nth message of each group into round n, and messages without a group into the first. Two
// messages of a group cannot share a produce request, which could reject the first and store the second.
func splitIntoRounds(messages []events.SQSMessage) [][]events.SQSMessage {
	var rounds [][]events.SQSMessage
	seen := map[string]int{}
	for _, m := range messages {
		group := groupOf(m)
		n := seen[group]
		if group != "" {
			seen[group]++
		}
		if n == len(rounds) {
			rounds = append(rounds, nil)
		}
		rounds[n] = append(rounds[n], m)
	}
	return rounds
}

// groupOf returns the group whose order a message is part of. The groups of a standard queue have no order, and one of
// them can fill a whole event, which would take a round for each message.
func groupOf(m events.SQSMessage) string {
	if !strings.HasSuffix(m.EventSourceARN, ".fifo") {
		return ""
	}
	return m.Attributes["MessageGroupId"]
}

// store produces messages in one request, and returns those that failed. It logs each distinct error once.
func (s Source) store(ctx context.Context, messages []events.SQSMessage) (failed []events.SQSMessage) {
	request := produce.Request{Topic: s.Topic, Copies: true}
	for _, m := range messages {
		request.Messages = append(request.Messages, convert(m))
	}
	result, err := s.produce(ctx, request)
	if err != nil {
		result.Runs = []produce.Run{{Count: len(messages), Err: err}}
	}
	byError := map[string][]events.SQSMessage{}
	for _, run := range result.Runs {
		if run.Err != nil {
			text := run.Err.Error()
			byError[text] = append(byError[text], messages[run.First:run.First+run.Count]...)
		}
	}
	for _, text := range slices.Sorted(maps.Keys(byError)) {
		affected := byError[text]
		failed = append(failed, affected...)
		s.Host.Logger.ErrorContext(ctx, "an SQS message could not be stored and stays in its queue",
			"queue", affected[0].EventSourceARN, "message_id", affected[0].MessageId, "messages", len(affected), "topic", s.Topic, "error", text)
	}
	return failed
}

// produce retries a request that an overload has refused, as a client would. Returning its messages at once would use up
// their receives, and move them to the queue's dead-letter queue.
func (s Source) produce(ctx context.Context, request produce.Request) (result produce.Result, err error) {
	service := s.Host.System.Produce
	retry := backoff.Retry{Limit: maxThrottledAttempts, Delay: backoff.RateLimit, Jitter: service.IDs.Jitter}
	for range retry.Attempts(ctx) {
		if result, err = service.Produce(ctx, request); !queue.Is(err, queue.KindThrottled) || quota.IsBacklogFull(err) {
			break
		}
	}
	return result, err
}

func convert(m events.SQSMessage) produce.Message {
	var attributes []sqsmsg.Attribute
	for name, a := range m.MessageAttributes {
		value := a.BinaryValue
		if len(value) == 0 && a.StringValue != nil {
			value = []byte(*a.StringValue)
		}
		attributes = append(attributes, sqsmsg.Attribute{Name: name, Type: a.DataType, Value: value})
	}
	converted := sqsimport.Convert(m.Body, attributes, m.Attributes)
	return produce.Message{
		Key: converted.Key, Body: converted.Body, Headers: converted.Headers,
		DedupID:  m.MessageId, // a topic without a dedup window only keeps it
		HasDelay: true,        // overrides the topic's default delay, because the message has already waited in SQS
	}
}
