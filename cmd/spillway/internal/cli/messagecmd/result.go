package messagecmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/command"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/input"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// ResultCommand returns `spillway result`.
func ResultCommand(env *app.Env) *cobra.Command {
	var o client.ResultOptions
	var wait units.Duration
	c := env.ConnectedCommand("result TOPIC SUBSCRIPTION ID", "Print the result of a job, or wait for it",
		func(ctx context.Context, s *app.Connection, args []string) error {
			status, err := lookUpResult(ctx, env, s, args, o, wait.D)
			if errors.Is(err, client.ErrForbidden) && o.ResultTopic == "" {
				env.Notify("if you may read the result topic but not the subscription, name that topic with --result-topic")
			}
			if err != nil {
				return err
			}
			if err := printResult(ctx, s, status); err != nil {
				return err
			}
			return resultExit(env, s, args[2], status, exit.NoResult)
		})
	c.Long = c.Short + `.

ID is the job's ID or delayed ID, as its send has returned it. The subscription needs --result-lookup, and you need the
right to read its result topic. The result's body is printed unchanged. With --output json, the job's status is printed,
and its result as a message.

The exit code is 0 if the job has a result, 8 if it is still pending, 10 if it was cancelled, and 9 if it has ended
without a result in any other way.`
	c.Example = `  spillway result videos encode 0123456789abcdef-7
  spillway result videos encode 0123456789abcdef-7 --wait 10m > video.mp4`
	c.Flags().Var(&wait, "wait", "how long to wait while the job is pending")
	c.Flags().StringVar(&o.ResultTopic, "result-topic", "", "`name` of the result topic, if you may not read the subscription's settings")
	return c
}

// lookUpResult returns the state of the job that args name. After a wait that has timed out, the job is pending.
func lookUpResult(
	ctx context.Context, env *app.Env, s *app.Connection, args []string, o client.ResultOptions, wait time.Duration,
) (status *client.JobStatus, err error) {
	if wait < 0 {
		return nil, exit.Usagef("--wait: must not be negative")
	}
	waiting, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	get := func(ctx context.Context) (err error) {
		status, err = s.Client.GetResult(ctx, args[0], args[1], args[2], o)
		return err
	}
	if err := env.RetryWithTimeout(ctx, s, false, get); err != nil || status.State != client.JobPending || wait == 0 {
		return status, err
	}
	err = env.RetryUnavailable(waiting, s, true, func() (err error) {
		status, err = s.Client.WaitForResult(waiting, args[0], args[1], args[2], o)
		return err
	})
	if err != nil && errors.Is(waiting.Err(), context.DeadlineExceeded) {
		err = env.RetryWithTimeout(ctx, s, false, get) // so that an outage is not reported as a pending job
	}
	return status, err
}

func printResult(ctx context.Context, s *app.Connection, status *client.JobStatus) error {
	if s.JSON {
		return printResultAsJSON(ctx, s, status)
	}
	if status.Result == nil {
		return nil
	}
	body, err := status.Result.Open(ctx)
	if err != nil {
		return command.FetchError(err)
	}
	defer body.Close() //nolint:errcheck // it was only read
	if n, err := io.Copy(s.Out, body); err != nil {
		return fmt.Errorf("the output has only the first %d bytes of the result: %w", n, err)
	}
	return nil
}

// printResultAsJSON omits a body that is too large to hold in memory, and prints its size instead.
func printResultAsJSON(ctx context.Context, s *app.Connection, status *client.JobStatus) (err error) {
	out := statusAsJSON(status)
	if m := status.Result; m != nil {
		var body []byte
		if m.Size <= queue.MaxInlineMessageBytes {
			if body, err = m.Bytes(ctx); err != nil {
				return command.FetchError(err)
			}
		}
		out.Result = &input.NewMessage(m, body, time.Now()).Message
	}
	return s.PrintLine(out, "")
}

// resultExit returns the command's outcome, and explains a missing result unless JSON has done so. missing is the exit code for a
// job that may have succeeded, but has no result.
func resultExit(env *app.Env, s *app.Connection, id string, status *client.JobStatus, missing exit.Code) error {
	code, text := missing, "has ended without a result"
	switch status.State {
	case client.JobSucceeded:
		if status.Result != nil {
			return nil
		}
		text = "has succeeded, but has no result"
	case client.JobRemoved:
		code, text = exit.NoResult, "was removed"
	case client.JobPending:
		code, text = exit.Pending, "is still pending"
	case client.JobDeadLettered:
		code, text = exit.NoResult, "has failed, and is a dead letter"
	case client.JobCancelled:
		code, text = exit.Cancelled, "was cancelled"
	}
	if detail := cmp.Or(status.Detail, status.Phase, status.Reason); detail != "" {
		text += ": " + render.Printable(detail)
	}
	if status.State == client.JobPending && status.Progress != nil {
		text += ", with the progress " + render.Printable(string(status.Progress))
	}
	if !s.JSON {
		env.Notify("job %s %s", render.Printable(id), text)
	}
	return &exit.SilentError{Code: code}
}
