//go:build localstack

// Command go is an ordinary SQS handler for Lambda. It logs each message, and fails those whose body is "fail".
package main

import (
	"context"
	"log/slog"
	"os"
	"time"

	"github.com/aws/aws-lambda-go/events"
	"github.com/aws/aws-lambda-go/lambda"
)

func main() { lambda.Start(handle) }

func handle(_ context.Context, event events.SQSEvent) (response events.SQSEventResponse, _ error) {
	logger := slog.New(slog.NewJSONHandler(os.Stdout, nil))
	for _, r := range event.Records {
		logger.Info("got", "at", time.Now().UnixMilli(), "body", r.Body, "count", r.Attributes["ApproximateReceiveCount"],
			"kind", r.MessageAttributes["kind"].StringValue, "source", r.EventSourceARN)
		if r.Body == "fail" {
			response.BatchItemFailures = append(response.BatchItemFailures, events.SQSBatchItemFailure{ItemIdentifier: r.MessageId})
		}
	}
	return response, nil
}
