// Command consume is the Lambda function for claims, acks, subscriptions, delayed messages and reads. It uses the same
// handler as the local server. When invoked with a dispatch event, it runs the dispatcher of a trigger. If it has
// a function URL, it serves every route of the native API there. The stack also deploys it with more memory, as the
// fanout function.
package main

import (
	"context"
	"os"
	_ "time/tzdata" // for the routes of schedules, which the function URL serves

	"github.com/aws/aws-lambda-go/events"
	"github.com/aws/aws-lambda-go/lambda"

	"github.com/spillway-mq/spillway/functions/internal/extension"
	"github.com/spillway-mq/spillway/functions/internal/host"
	"github.com/spillway-mq/spillway/functions/internal/keyhost"
	"github.com/spillway-mq/spillway/functions/internal/targethost"
	"github.com/spillway-mq/spillway/internal/aws/event"
)

func main() {
	config := host.Must(host.FromEnvironment("consume", os.Getenv))
	logger := config.Logger(os.Stdout)
	ext := extension.Register(config.RuntimeAPI, logger)
	config.Background = ext.Background()
	config.Targets = targethost.Hooks(config, logger)
	config.Targets.KeyScope = keyhost.Scope(config, logger)
	api := host.Must(host.Open(config.WithGrants(), os.Stdout)).API()
	lambda.Start(ext.Handler(func(ctx context.Context, e invocationEvent) (any, error) {
		if e.Trigger != nil {
			return nil, api.Dispatch(ctx, e.Dispatch)
		}
		if e.Function != "" {
			return targethost.DryRun(ctx, api.Host, e.DryRun)
		}
		return api.HTTP(ctx, e.APIGatewayV2HTTPRequest)
	}))
}

// invocationEvent holds any of the function's events, so that the payload is decoded only once.
type invocationEvent struct {
	event.Dispatch
	event.DryRun
	events.APIGatewayV2HTTPRequest
}
