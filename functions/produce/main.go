// Command produce is the Lambda function that accepts messages, uploads and references. It uses the same handler as the
// local server. After responding, it rolls segments and wakes the leader and dispatchers.
//
// With SPILLWAY_SOURCE_TOPIC it serves no API, and stores SQS events in that topic instead.
package main

import (
	"os"

	"github.com/aws/aws-lambda-go/lambda"

	"github.com/spillway-mq/spillway/functions/internal/extension"
	"github.com/spillway-mq/spillway/functions/internal/host"
	"github.com/spillway-mq/spillway/functions/internal/sqssource"
)

func main() {
	config := host.Must(host.FromEnvironment("produce", os.Getenv))
	ext := extension.Register(config.RuntimeAPI, config.Logger(os.Stdout))
	config.Background = ext.Background()
	h := host.Must(host.Open(config, os.Stdout))
	if topic := os.Getenv("SPILLWAY_SOURCE_TOPIC"); topic != "" {
		lambda.Start(ext.Handler(sqssource.Source{Host: h, Topic: topic}.Handle))
		return
	}
	lambda.Start(ext.Handler(h.API().HTTP))
}
