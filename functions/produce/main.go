// Command produce is the Lambda function that accepts messages, uploads and references. It uses the same handler as the
// local server. After responding, it rolls segments and wakes the leader and dispatchers.
package main

import (
	"os"

	"github.com/aws/aws-lambda-go/lambda"

	"github.com/spillway-mq/spillway/functions/internal/extension"
	"github.com/spillway-mq/spillway/functions/internal/host"
)

func main() {
	config := host.Must(host.FromEnvironment("produce", os.Getenv))
	ext := extension.Register(config.RuntimeAPI, config.Logger(os.Stdout))
	config.Background = ext.Background()
	h := host.Must(host.Open(config, os.Stdout))
	lambda.Start(ext.Handler(h.API().HTTP))
}
