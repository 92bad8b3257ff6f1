package topiccmd

import (
	"context"
	"errors"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/pkg/client"
)

// subscribeAndForward creates the ordered subscription that a forward needs, and then sets the trigger.
func subscribeAndForward(
	ctx context.Context, env *app.Env, c *client.Client, topic, name string, config client.TriggerConfig,
) (*client.Trigger, error) {
	if _, err := c.CreateSubscription(ctx, topic, name, client.SubscriptionConfig{Ordering: new(client.OrderingKey)}); err != nil {
		return nil, err
	}
	t, err := c.SetTrigger(ctx, topic, name, config)
	// A subscription without a consumer would hold messages. It stays only if the trigger may exist, because a new one
	// would forward the same messages again.
	if err != nil && exit.CodeOf(err) != exit.Unavailable {
		_, lookup := c.GetTrigger(ctx, topic, name)
		if errors.Is(lookup, client.ErrTriggerNotFound) && c.DeleteSubscription(ctx, topic, name) == nil {
			return nil, err
		}
	}
	env.Notify("created %s, ordered by key and starting at the earliest message", render.Subject(topic, name))
	return t, err
}
