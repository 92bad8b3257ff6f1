package command

import (
	"cmp"
	"context"
	"io"
	"maps"
	"strconv"

	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/transport/target"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// EnvHops is the variable that holds the queue.HeaderHops value for messages that a trigger's command produces.
const EnvHops = "SPILLWAY_HOPS"

// WithHops returns headers with queue.HeaderHops set to hops, unless hops is empty or the header is already set.
func WithHops(headers map[string]string, hops string) map[string]string {
	if hops == "" {
		return headers
	}
	all := map[string]string{queue.HeaderHops: hops}
	maps.Copy(all, headers)
	return all
}

// Deliver implements target.Command. Its error's text omits the command's standard error, which may quote a message.
// That output is masked, because it becomes part of the server's log.
func (c *Command) Deliver(ctx context.Context, b *trigger.Batch, input io.Reader, response io.Writer) error {
	env := append(sourceEnv(b.Topic, b.Subscription), EnvHops+"="+strconv.Itoa(b.Hops))
	env = append(env, traceEnv(target.SharedTrace(b.Messages))...)
	if m := &b.Messages[0]; response == nil || b.OutputIsResult {
		received := &client.Received{ID: m.ID, Key: m.Key, Attempt: m.Attempt, LastAttempt: m.LastAttempt, Created: m.Created.Time(), Size: m.BodyLen}
		env = append(env, messageEnv(received, m.Headers.Map())...)
	}
	_, err := c.runJob(ctx, nil, env, input, cmp.Or(response, c.Stdout), true)
	return err
}
