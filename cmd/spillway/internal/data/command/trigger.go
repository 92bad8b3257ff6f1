package command

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"

	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/lib/spool"
	"github.com/spillway-mq/spillway/internal/lib/tempbody"
	"github.com/spillway-mq/spillway/internal/transport/target"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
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
	var j *job
	if m := &b.Messages[0]; response == nil || b.OutputIsResult {
		received := &client.Received{ID: m.ID, Key: m.Key, Attempt: m.Attempt, LastAttempt: m.LastAttempt, Created: m.Created.Time(), Size: m.BodyLen}
		env = append(env, messageEnv(received, m.Headers.Map())...)
		if slices.Contains(b.Features, wire.FeatureJobs) {
			j = c.jobOfTrigger(ctx, b)
		}
	}
	excusedByStop, end := watchStop(ctx, c.Stopping)
	defer end()
	c.crowding.Begin()
	_, err := c.runJob(ctx, j, c.Stopping, env, input, cmp.Or(response, c.Stdout), true)
	if result, ok := response.(*spool.Buffer); ok {
		err = cmp.Or(result.Err(), err) // the command may have ignored the broken pipe, or died of it
	}
	c.crowding.End(b.Messages[0].ID, err)
	switch {
	case tempbody.BlamesFolder(err):
		_, _ = fmt.Fprintln(c.Stderr, "spillway: a trigger's message is given back:", err)
		return &target.ExcusedError{Err: err, RetryAfter: tempbody.RetryDelay}
	case err != nil && excusedByStop():
		return &target.ExcusedError{Err: err}
	}
	return err
}

// jobOfTrigger returns the job of a batch's only message.
func (c *Command) jobOfTrigger(ctx context.Context, b *trigger.Batch) *job {
	m := &b.Messages[0]
	j := &job{reference: client.JobReference{Topic: b.Topic, Subscription: b.Subscription, Receipt: m.Receipt.String()}, interval: triggerProgressInterval}
	j.checkpoint, _ = m.Headers.Get(queue.HeaderProgress)
	j.report = func(value json.RawMessage) error {
		// A command that was interrupted needs its checkpoint most.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), killDelay)
		defer cancel()
		if _, err := c.API().ReportProgress(ctx, j.reference, value); !errors.Is(err, client.ErrClaimLost) {
			return err
		}
		return nil
	}
	return j
}
