// Package provider wires package stacks, which implements the CloudFormation resource Custom::SpillwayDeclarations, to the host of a
// Lambda function. The tests of the resource are here, so that they run it as it is deployed.
package provider

import (
	"log/slog"

	"github.com/spillway-mq/spillway/functions/internal/host"
	"github.com/spillway-mq/spillway/functions/internal/targethost"
	"github.com/spillway-mq/spillway/internal/config/reconcile"
	"github.com/spillway-mq/spillway/internal/config/stacks"
)

// New returns a provider on the host that open returns.
func New(c host.Config, open func(host.Config) (*host.Host, error)) (*stacks.Provider, error) {
	c.Targets = targethost.Hooks(c, slog.New(slog.DiscardHandler)) // consume reports an invalid webhookAllow
	c.Targets.Check = stacks.AwaitingPermission(c.Targets.Check)
	c.Targets.ReadTimeout = stacks.AwaitingReadPermission(c.Targets.ReadTimeout)
	h, err := open(c)
	if err != nil {
		return nil, err
	}
	return stacks.New(stacks.Deps{
		System: h.System, Logger: h.Logger,
		Account: reconcile.Account{ID: c.Account, Region: c.AWS.Region, HasKey: c.KMSKey != ""},
		Options: reconcile.Options{Retention: c.Retention, MaxBacklogBytes: c.MaxBacklogBytes, CheckTrigger: c.Targets.Check},
	}), nil
}
