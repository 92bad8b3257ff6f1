package command

import (
	"cmp"
	"context"
	"io"
	"maps"
	"strconv"

	"github.com/spillway-mq/spillway/internal/engine/trigger"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// EnvHops tells a trigger's command the queue.HeaderHops of what it produces.
const EnvHops = "SPILLWAY_HOPS"

// WithHops adds the value of EnvHops, if there is one, to headers that lack it.
func WithHops(headers map[string]string, hops string) map[string]string {
	if hops == "" {
		return headers
	}
	all := map[string]string{queue.HeaderHops: hops}
	maps.Copy(all, headers)
	return all
}

// Deliver is a target.Command. Its error lacks the command's last words, which may quote a message.
func (c *Command) Deliver(ctx context.Context, b *trigger.Batch, input io.Reader, answer io.Writer) error {
	env := append(source(b.Topic, b.Subscription), EnvHops+"="+strconv.Itoa(b.Hops))
	if m := &b.Messages[0]; answer == nil {
		received := &client.Received{ID: m.ID, Key: m.Key, Attempt: m.Attempt, Created: m.Created.Time(), Size: m.BodyLen}
		if env = append(env, variables(received, m.Headers.Map())...); m.Reference != nil {
			env = append(env, "SPILLWAY_BODY_ENCODING=reference")
		}
	}
	_, err := c.run(ctx, env, input, cmp.Or(answer, c.Stdout))
	return err
}
