// Command compactor is the scheduled Lambda function that merges small batches and deletes unreachable objects. It
// stops before its deadline, and the next run continues the work.
package main

import (
	"io"
	"os"

	"github.com/aws/aws-lambda-go/lambda"

	"github.com/spillway-mq/spillway/functions/internal/host"
	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/internal/lib/parquet"
)

func main() {
	config := host.Must(host.FromEnvironment("compactor", os.Getenv))
	config.Compact = host.Must(compact.ParseTuning(os.Getenv("SPILLWAY_COMPACT")))
	config.Files = func(w io.Writer) compact.FileWriter { return parquet.NewWriter(w) }
	lambda.Start(host.Must(host.Open(config, os.Stdout)).Compact)
}
