// Package sqshost makes a host serve the SQS API. It is apart from package host so that the other functions do not link that API.
//
// Invariants: without a secret every call is refused.
//
// Non-goals: the own API.
package sqshost

import (
	"context"

	"github.com/spillway-mq/spillway/functions/internal/host"
	"github.com/spillway-mq/spillway/internal/aws/secret"
	"github.com/spillway-mq/spillway/internal/transport/sqsapi"
	"github.com/spillway-mq/spillway/internal/transport/sqsauth"
)

// API serves the callers who have one of the keys in c.SQSKeys.
func API(h *host.Host, c host.Config) *host.API {
	sqs := sqsapi.Over(h.System, sqsapi.Deps{})
	if c.SQSKeys != "" {
		keys := &sqsauth.Rotating{Clock: sqs.Clock, Logger: h.Logger, Load: func(ctx context.Context) (string, error) {
			return secret.Read(ctx, c.AWS, c.SecretsURL, c.SQSKeys)
		}}
		sqs.Authenticate = keys.Authenticate
	}
	return h.OnlySQS(sqs)
}
