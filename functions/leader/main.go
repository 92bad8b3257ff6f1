// Command leader is the Lambda function of the control plane. It serves the API requests for topics. On a schedule, or
// when a producer wakes it, it splits and merges segments according to their load. A scheduled run also runs the
// topics' schedules, wakes triggers, promotes delayed messages and measures the age of the oldest message.
// Redrives use the remaining time.
package main

import (
	"context"
	"encoding/json"
	"os"
	_ "time/tzdata" // for schedules, where the system has no time zones

	"github.com/aws/aws-lambda-go/events"
	"github.com/aws/aws-lambda-go/lambda"

	"github.com/spillway-mq/spillway/functions/internal/host"
	"github.com/spillway-mq/spillway/functions/internal/keyhost"
	"github.com/spillway-mq/spillway/internal/aws/event"
)

func main() {
	config := host.Must(host.FromEnvironment("leader", os.Getenv))
	config.Targets.KeyScope = keyhost.Scope(config, config.Logger(os.Stdout)) // to report suspended subscribers
	lambda.Start(leader{host.Must(host.Open(config.WithGrants(), os.Stdout)).API()}.handle)
}

type leader struct{ *host.API }

func (l leader) handle(ctx context.Context, payload json.RawMessage) (any, error) {
	var e event.Leader
	if err := json.Unmarshal(payload, &e); err == nil && (e.Source == event.Tick || e.Source == event.Wake) {
		return nil, l.Run(ctx, e)
	}
	var call events.APIGatewayV2HTTPRequest
	if err := json.Unmarshal(payload, &call); err != nil {
		return host.BadEvent(), nil //nolint:nilerr // the caller gets an error response instead
	}
	return l.HTTP(ctx, call)
}
