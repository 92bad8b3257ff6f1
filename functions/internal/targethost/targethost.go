// Package targethost connects a host to the targets of triggers: functions, webhooks and SNS subscribers. It is separate
// from package host so that only the functions that call or validate targets link them.
package targethost

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"

	"github.com/spillway-mq/spillway/functions/internal/host"
	"github.com/spillway-mq/spillway/internal/aws/event"
	"github.com/spillway-mq/spillway/internal/aws/invoke"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/transport/target"
	"github.com/spillway-mq/spillway/pkg/queue"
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
	check := func(ctx context.Context, config trigger.Config) error {
		switch {
		case config.SNS.Lambda:
			return requestDryRun(ctx, lambda, c.Dispatcher, config.SNS.Endpoint)
		case config.Function != "" && c.Function != "consume":
			return requestDryRun(ctx, lambda, c.Dispatcher, config.Function)
		}
		return targets.Check(ctx, config)
	}
	return trigger.Hooks{Target: targets.Target, Check: check}
}

// requestDryRun has the dispatching function validate a target function. The functions that serve Subscribe and
// declarations have other roles, which need no right to invoke targets.
func requestDryRun(ctx context.Context, lambda *invoke.Client, dispatcher, function string) error {
	request, _ := json.Marshal(event.DryRun{Function: function}) // a string always encodes
	var result event.DryRunResult
	response, err := lambda.Call(ctx, dispatcher, request)
	if err == nil {
		err = json.Unmarshal(response, &result)
	}
	switch {
	case result.Allowed:
		return nil
	case result.Rejection != "":
		return &queue.Error{Kind: queue.KindInvalid, Message: result.Rejection}
	}
	return &queue.Error{Kind: queue.KindUnavailable, Message: "the dry run of the function could not be made", Err: err}
}

// DryRun handles the event of requestDryRun.
func DryRun(ctx context.Context, h *host.Host, e event.DryRun) (event.DryRunResult, error) {
	err := h.System.Triggers.Check(ctx, trigger.Config{Function: e.Function})
	if rejection, ok := errors.AsType[*queue.Error](err); ok && rejection.Kind == queue.KindInvalid {
		return event.DryRunResult{Rejection: rejection.Message}, nil
	}
	return event.DryRunResult{Allowed: err == nil}, err
}
