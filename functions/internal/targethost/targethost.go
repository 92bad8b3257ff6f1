// Package targethost connects a host to the targets of triggers: functions, webhooks and SNS subscribers. It is separate
// from package host so that only the functions that call or validate targets link them.
package targethost

import (
	"log/slog"

	"github.com/spillway-mq/spillway/functions/internal/host"
	"github.com/spillway-mq/spillway/internal/aws/invoke"
	"github.com/spillway-mq/spillway/internal/engine/trigger"
	"github.com/spillway-mq/spillway/internal/transport/target"
)

// Hooks returns the value for c.Targets.
func Hooks(c host.Config, logger *slog.Logger) trigger.Hooks {
	allow, err := target.ParseNetworks(c.WebhookAllow)
	if err != nil {
		logger.Error("webhookAllow is invalid, so webhooks reach only public addresses", "error", err.Error())
	}
	lambda := invoke.New(c.AWS, c.LambdaURL)
	targets := target.New(target.Options{
		Lambda: func() (*invoke.Client, error) { return lambda, nil }, Allow: allow, Region: c.AWS.Region, Account: c.Account,
	})
	return trigger.Hooks{Target: targets.Target, Check: targets.Check}
}
