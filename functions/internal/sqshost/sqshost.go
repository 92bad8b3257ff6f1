// Package sqshost serves the SQS and SNS APIs on a host. It is separate from package host so that the other functions do not
// link them.
//
// It never serves the native API. If no secret is configured, it rejects every request that needs a key.
package sqshost

import (
	"github.com/spillway-mq/spillway/functions/internal/host"
	"github.com/spillway-mq/spillway/functions/internal/keyhost"
	"github.com/spillway-mq/spillway/internal/transport/accessaudit"
	"github.com/spillway-mq/spillway/internal/transport/snsapi"
	"github.com/spillway-mq/spillway/internal/transport/sqsapi"
)

// API returns the SQS and SNS APIs. They accept requests signed with a key from the secret c.SQSKeys.
func API(h *host.Host, c host.Config) *host.API {
	sqs := snsapi.ForSystem(h.System, sqsapi.Deps{Account: c.Account, HasKey: c.KMSKey != ""})
	if c.SQSKeys != "" {
		keys := keyhost.Keys(c, sqs.Clock, h.Logger)
		keys.OnLoad = accessaudit.KeyLogger(h.Logger)
		sqs.Authenticate = keys.Authenticate
	}
	return h.OnlySQS(sqs)
}
