// Package sqssource stores the messages that a Lambda event source mapping reads from an SQS queue. It is separate from
// package host so that only the produce archive links it.
//
// Invariants:
//   - Lambda deletes every message that the response does not list, so the response lists all that may not be stored.
//   - A message is produced only after the earlier messages of its group in the event are stored.
//   - Nothing in an event selects the topic.
package sqssource

import (
	"context"

	"github.com/aws/aws-lambda-go/events"

	"github.com/spillway-mq/spillway/functions/internal/host"
	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/transport/sqsimport"
	"github.com/spillway-mq/spillway/internal/transport/sqsmsg"
)

// Source stores SQS events in one topic.
type Source struct {
	Host  *host.Host
	Topic string
}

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
		for i, err := range s.store(ctx, ready) {
			if err == nil {
				continue
			}
			m := ready[i]
			failedGroups[groupOf(m)] = true
			failures = append(failures, events.SQSBatchItemFailure{ItemIdentifier: m.MessageId})
			s.Host.Logger.ErrorContext(ctx, "an SQS message could not be stored and stays in its queue",
				"queue", m.EventSourceARN, "message_id", m.MessageId, "topic", s.Topic, "error", err.Error())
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

func groupOf(m events.SQSMessage) string { return m.Attributes["MessageGroupId"] }

// store produces messages in one request and returns the error of each.
func (s Source) store(ctx context.Context, messages []events.SQSMessage) []error {
	if len(messages) == 0 {
		return nil
	}
	request := produce.Request{Topic: s.Topic}
	for _, m := range messages {
		request.Messages = append(request.Messages, convert(m))
	}
	errs := make([]error, len(messages))
	result, err := s.Host.System.Produce.Produce(ctx, request)
	if err != nil {
		result.Runs = []produce.Run{{Count: len(messages), Err: err}}
	}
	for _, run := range result.Runs {
		for i := range run.Count {
			errs[run.First+i] = run.Err
		}
	}
	return errs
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
		DedupID:  m.MessageId, // ignored by a topic without a dedup window
		HasDelay: true,        // overrides the topic's default delay, because the message has already waited in SQS
	}
}
