// Package keyhost connects a host to the keys of the SQS and SNS APIs. It is separate from package host so that only the functions
// that may read the keys link it.
package keyhost

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/functions/internal/host"
	"github.com/spillway-mq/spillway/internal/aws/secret"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/sqsauth"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Keys returns a cache of the keys in the secret c.SQSKeys. It reads nothing before its first use.
func Keys(c host.Config, clock queue.Clock, logger *slog.Logger) *sqsauth.Rotating {
	return &sqsauth.Rotating{Clock: clock, Logger: logger, Load: func(ctx context.Context) (string, error) {
		return secret.Read(ctx, c.AWS, c.SecretsURL, c.SQSKeys)
	}}
}

// Scope returns the value for c.Targets.KeyScope. A stack without a secret has no keys.
func Scope(c host.Config, logger *slog.Logger) func(context.Context, queue.Millis) (record.Scope, error) {
	// The monotonic clock stops while Lambda freezes the process.
	cache := Keys(c, func() time.Time { return time.Now().Round(0) }, logger)
	return func(ctx context.Context, since queue.Millis) (record.Scope, error) {
		if c.SQSKeys == "" {
			return rest.ManagedScope(nil), nil
		}
		keys, err := cache.Since(ctx, since.Time())
		return rest.ManagedScope(slices.Collect(maps.Values(keys))), err
	}
}
