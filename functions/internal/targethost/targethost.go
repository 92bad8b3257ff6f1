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
	readTimeout := func(ctx context.Context, function string, needed bool) (result trigger.FunctionTimeout) {
		if c.Function == "consume" {
			result = targets.ReadTimeout(ctx, function, needed)
		} else {
			result = requestTimeout(ctx, lambda, c.Dispatcher, function)
		}
		result.LongestCall = c.LongestCall
		return result
	}
	return trigger.Hooks{Target: targets.Target, Check: check, ReadTimeout: readTimeout}
}

// requestDryRun has the dispatching function validate a target function. The functions that serve Subscribe and
// declarations have other roles, which need no right to invoke targets.
func requestDryRun(ctx context.Context, lambda *invoke.Client, dispatcher, function string) error {
	result, err := callDispatcher(ctx, lambda, dispatcher, event.DryRun{Function: function})
	switch {
	case result.Allowed:
		return nil
	case result.Rejection != "":
		return &queue.Error{Kind: queue.KindInvalid, Message: result.Rejection}
	}
	return &queue.Error{Kind: queue.KindUnavailable, Message: "the dry run of the function could not be made", Err: err}
}

// requestTimeout has the dispatching function read a function's timeout, so that only its role needs that right too.
func requestTimeout(ctx context.Context, lambda *invoke.Client, dispatcher, function string) trigger.FunctionTimeout {
	result, err := callDispatcher(ctx, lambda, dispatcher, event.DryRun{Function: function, ReadTimeout: true})
	switch {
	case err != nil:
		return trigger.FunctionTimeout{Failure: "the request to the function consume failed: " + err.Error()}
	case result.Timeout == nil:
		return trigger.FunctionTimeout{Failure: "the function consume did not report it"}
	}
	return *result.Timeout
}

func callDispatcher(ctx context.Context, lambda *invoke.Client, dispatcher string, e event.DryRun) (result event.DryRunResult, _ error) {
	request, _ := json.Marshal(e) // its types always encode
	response, err := lambda.Call(ctx, dispatcher, request)
	if err == nil {
		err = json.Unmarshal(response, &result)
	}
	return result, err
}

// DryRun handles the events of requestDryRun and requestTimeout.
func DryRun(ctx context.Context, h *host.Host, e event.DryRun) (event.DryRunResult, error) {
	if e.ReadTimeout {
		return event.DryRunResult{Timeout: new(h.System.Triggers.ReadTimeout(ctx, e.Function, true))}, nil
	}
	err := h.System.Triggers.Check(ctx, trigger.Config{Function: e.Function})
	if rejection, ok := errors.AsType[*queue.Error](err); ok && rejection.Kind == queue.KindInvalid {
		return event.DryRunResult{Rejection: rejection.Message}, nil
	}
	return event.DryRunResult{Allowed: err == nil}, err
}
