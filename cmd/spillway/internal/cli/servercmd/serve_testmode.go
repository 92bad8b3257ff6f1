package servercmd

import (
	"cmp"

	"github.com/aws/aws-sdk-go-v2/aws"

	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/internal/aws/invoke"
	"github.com/spillway-mq/spillway/internal/config/exit"
)

// validateTestMode rejects the settings that only make sense with durable storage.
func (o *ServerOptions) validateTestMode() error {
	var other string
	switch {
	case !o.TestMode:
		return nil
	case o.UsesPostgres():
		other = "--postgres or its variable"
	case o.Shared != nil:
		other = "--aws"
	case o.DiskReserve != 0:
		other = "--disk-reserve"
	case len(o.Outboxes.URLs) > 0:
		other = "--outbox, which deletes the rows that it has sent"
	default:
		return nil
	}
	return exit.Usagef("--test-mode: keeps all data in memory, and cannot be used with %s", other)
}

// emulatorClient returns the Lambda client that server.TestModeTriggers completes. It does not load the developer's AWS
// configuration, because that alone can call the instance metadata service.
func emulatorClient(getenv func(string) string) *invoke.Client {
	config := aws.Config{Region: cmp.Or(getenv("AWS_REGION"), getenv("AWS_DEFAULT_REGION")), HTTPClient: cloud.HTTPClient()}
	return invoke.New(config, invoke.Endpoint(getenv))
}
