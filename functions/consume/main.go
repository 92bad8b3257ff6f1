// Command consume is the Lambda function for claims, acks, subscriptions, delayed messages and reading, by the same handler as
// the local server. Another event makes it the dispatcher of a trigger.
package main

import (
	"context"
	"os"

	"github.com/aws/aws-lambda-go/events"
	"github.com/aws/aws-lambda-go/lambda"

	"github.com/spillway-mq/spillway/functions/internal/extension"
	"github.com/spillway-mq/spillway/functions/internal/host"
	"github.com/spillway-mq/spillway/internal/aws/event"
)

func main() {
	config := host.Must(host.FromEnvironment("consume", os.Getenv))
	logger := config.Logger(os.Stdout)
	after := extension.Register(config.RuntimeAPI, logger)
	config.Background = after.Background()
	api := host.Must(host.Open(config.WithTargets(logger).WithGrants(), os.Stdout)).API()
	lambda.Start(after.Handler(func(ctx context.Context, e either) (any, error) {
		if e.Trigger != nil {
			return nil, api.Dispatch(ctx, *e.Trigger)
		}
		return api.HTTP(ctx, e.APIGatewayV2HTTPRequest)
	}))
}

// either takes both kinds of events, so that a call is decoded once.
type either struct {
	event.Dispatch
	events.APIGatewayV2HTTPRequest
}
