// Command sqs is the Lambda function that serves the SQS and SNS APIs. It serves no other API, because neither API Gateway
// nor its function URL authenticates its callers.
package main

import (
	"os"

	"github.com/aws/aws-lambda-go/lambda"

	"github.com/spillway-mq/spillway/functions/internal/extension"
	"github.com/spillway-mq/spillway/functions/internal/host"
	"github.com/spillway-mq/spillway/functions/internal/keyhost"
	"github.com/spillway-mq/spillway/functions/internal/sqshost"
	"github.com/spillway-mq/spillway/functions/internal/targethost"
)

func main() {
	config := host.Must(host.FromEnvironment("sqs", os.Getenv))
	logger := config.Logger(os.Stdout)
	ext := extension.Register(config.RuntimeAPI, logger)
	config.Background = ext.Background()
	config.Targets = targethost.Hooks(config, logger) // to validate subscribers; consume delivers to them
	config.Targets.KeyScope = keyhost.Scope(config, logger)
	h := host.Must(host.Open(config, os.Stdout))
	lambda.Start(ext.Handler(sqshost.API(h, config).HTTP))
}
