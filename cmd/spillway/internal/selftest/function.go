package selftest

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/pkg/client"
)

// FunctionMessage is the body of the message that Options.Function receives.
const FunctionMessage = `{"spillway":"selftest"}`

// checkFunction has a trigger deliver one message to a function. Nothing else consumes the subscription, and it has no
// limit of deliveries, so the message leaves it only through a successful invocation.
func (p *probe) checkFunction(ctx context.Context) error {
	if err := p.options.FunctionErr; err != nil {
		return &skipError{"the temporary function could not be created: " + err.Error(), "use credentials that may create a function and its role"}
	}
	if p.options.Function == "" {
		return &skipError{
			"no function was named for a trigger to call",
			"if you use Lambda triggers, pass --function with a function that the deployment may invoke, and that accepts a test message",
		}
	}
	if err := p.createTopic(ctx, p.topic, client.SubscriptionConfig{}); err != nil {
		return err
	}
	if _, err := p.Client.SetTrigger(ctx, p.topic, subscription, client.TriggerConfig{Lambda: p.options.Function}); err != nil {
		return err
	}
	if _, err := p.produce(ctx, client.Message{Body: []byte(FunctionMessage)}); err != nil {
		return err
	}
	pending := errors.New("the function has not acknowledged the message")
	retry := backoff.Retry{Delay: backoff.Outage}
	for range retry.Attempts(ctx) {
		sub, err := p.Client.GetSubscription(ctx, p.topic, subscription)
		switch {
		case ctx.Err() != nil:
			return pending
		case err != nil:
			return err
		case sub.Status == nil || sub.Status.Trigger == nil:
			return errors.New("the subscription reports no trigger")
		}
		status := sub.Status
		if status.Ready+status.InFlight+status.Delayed == 0 && status.Trigger.LastSuccessAt != 0 {
			return nil
		}
		if last := status.Trigger.LastError; last != "" {
			pending = fmt.Errorf("the trigger's last call failed: %s", last)
			if strings.Contains(last, "the function failed") { // the trigger itself waits out other errors, such as throttling
				return pending
			}
		}
	}
	return pending
}
