package messagecmd

// This file has the commands that follow a job of a job queue by its ID.

import (
	"context"
	"encoding/base64"
	"errors"
	"slices"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// submittedJobCommand returns a command that sends one request about the job that its arguments name.
func submittedJobCommand(env *app.Env, name, short string, do func(context.Context, *app.Connection, *client.Job) error) *cobra.Command {
	c := env.APICommand(name+" QUEUE ID", short, func(ctx context.Context, s *app.Connection, args []string) error {
		q, err := s.Client.ExistingJobQueue(ctx, args[0])
		if err != nil {
			return explainMissingQueue(err, args[0])
		}
		return do(ctx, s, q.Job(args[1]))
	})
	c.Example = "  spillway job " + name + " videos 0123456789abcdef-7"
	return c
}

func jobStatus(env *app.Env) *cobra.Command {
	var c *cobra.Command
	c = submittedJobCommand(env, "status", "Show how a job of a job queue is doing",
		func(ctx context.Context, s *app.Connection, job *client.Job) error {
			name := c.Flags().Arg(0)
			status, err := job.Status(ctx)
			if err != nil {
				return err
			}
			return s.PrintResult(s.Out, statusAsJSON(status), func() string {
				return render.RowsText(statusRows(job.ID, status)) + deadLetterAdvice(status.DeadLetter) + retryAdvice(ctx, s, name, job.ID, status)
			})
		})
	c.Long = c.Short + `.

The state is pending, succeeded, dead_lettered, cancelled, or removed if the job was purged, skipped by a seek or has expired.
A pending job is delayed, queued, running or retrying. The exit code is 0 in any state, and 3 if the queue does not know the ID
or no longer keeps the outcome.`
	return c
}

func statusRows(id string, status *client.JobStatus) [][2]any {
	rows := [][2]any{{"id", id}, {"state", status.State}}
	add := func(name, value string) {
		if value != "" {
			rows = append(rows, [2]any{name, value})
		}
	}
	addTime := func(name string, t time.Time) { add(name, render.TimeAndAge(render.TimeOf(t))) }
	add("phase", status.Phase)
	addTime("due", status.Due)
	add("key", string(status.Key))
	if status.Attempts > 0 {
		add("attempts", units.Group(uint64(status.Attempts)))
	}
	add("progress", string(status.Progress))
	add("reason", status.Reason)
	add("detail", status.Detail)
	addTime("submitted", status.Submitted)
	addTime("started", status.Started)
	addTime("ended", status.Ended)
	return rows
}

// deadLetterAdvice returns the line with the command that shows a dead letter, or "" for nil.
func deadLetterAdvice(at *client.DeadLetterLocation) string {
	if at == nil {
		return ""
	}
	return render.Printable("show its input and stack trace with: "+render.CommandOn("peek --id "+at.ID, at.Topic, "")) + "\n"
}

// retryAdvice returns the line that leads from a failed job of a backfill to its retry, or "" if it finds none. The status is useful without it.
func retryAdvice(ctx context.Context, s *app.Connection, name, id string, status *client.JobStatus) string {
	if status.State != client.JobDeadLettered {
		return ""
	}
	if layout, err := s.Client.OpenJobQueue(ctx, name, client.JobQueueConfig{}); err != nil || !layout.Backfill {
		return ""
	}
	backfill, err := s.Client.GetJobQueue(ctx, name)
	if err != nil || len(backfill.Retries) == 0 {
		return ""
	}
	return render.Printable("the backfill's failures were retried; see: "+render.CommandOn("job status", backfill.Retries[0].Name, id)) + "\n"
}

// statusAsJSON returns the status in the API's format, without the result.
func statusAsJSON(status *client.JobStatus) wire.JobResult {
	out := wire.JobResult{
		State: status.State, Phase: status.Phase, Key: string(status.Key), Attempts: status.Attempts, Reason: status.Reason,
		Progress: status.Progress, MessageID: status.MessageID, Detail: status.Detail, DeadLetter: status.DeadLetter,
		DueAt: render.TimeOf(status.Due), SubmittedAt: render.TimeOf(status.Submitted),
		StartedAt: render.TimeOf(status.Started), EndedAt: render.TimeOf(status.Ended),
	}
	if !utf8.Valid(status.Key) {
		out.Key, out.KeyBase64 = "", base64.StdEncoding.EncodeToString(status.Key)
	}
	return out
}

func jobResult(env *app.Env) *cobra.Command {
	var wait units.Duration
	c := env.ConnectedCommand("result QUEUE ID", "Print the result of a job of a job queue, or wait for it",
		func(ctx context.Context, s *app.Connection, args []string) error {
			layout, err := app.Fetch(ctx, env, s, false, func(ctx context.Context) (*wire.JobQueue, error) {
				return s.Client.OpenJobQueue(ctx, args[0], client.JobQueueConfig{})
			})
			if err != nil {
				return explainMissingQueue(err, args[0])
			}
			o := client.ResultOptions{ResultTopic: layout.ResultTopic}
			status, err := lookUpResult(ctx, env, s, []string{args[0], layout.Subscription, args[1]}, o, wait.D)
			if err == nil {
				err = printResult(ctx, s, status)
			}
			if err != nil || status.State == client.JobSucceeded && status.Detail == "" {
				return err
			}
			return resultExit(env, s, args[1], status, exit.NotFound)
		})
	c.Long = c.Short + `.

You need the right to read the queue's result topic. The result's body is printed unchanged. With --output json, the job's status
is printed, and its result as a message.

The exit code is 0 if the job has succeeded, with or without a result, 8 if it is still pending, 9 if it has failed or was removed,
10 if it was cancelled, and 3 if its outcome is unknown, or that or its result is no longer kept.`
	c.Example = `  spillway job result videos 0123456789abcdef-7 --wait 10m > talk.webm`
	c.Flags().Var(&wait, "wait", "how long to wait while the job is pending")
	return c
}

func jobCancel(env *app.Env) *cobra.Command {
	c := submittedJobCommand(env, "cancel", "Cancel a job of a job queue, whether it is waiting or running",
		func(ctx context.Context, s *app.Connection, job *client.Job) error {
			out, err := job.Cancel(ctx)
			switch {
			case err != nil:
				return err
			case !out.Cancelled:
				return refusedChange(env, s, out, "job %s was not cancelled, because it has already ended: its state is %s", job.ID, out.State)
			case out.Running:
				return s.PrintLine(out, "job %s is cancelled, and its worker is being told to stop", job.ID)
			}
			return s.PrintLine(out, "job %s is cancelled", job.ID)
		})
	c.Long = c.Short + ".\n\nThe exit code is 4 if the job has already ended in another way. A cancel can be repeated."
	return c
}

func jobRetry(env *app.Env) *cobra.Command {
	c := submittedJobCommand(env, "retry", "Give a failed job of a job queue new attempts",
		func(ctx context.Context, s *app.Connection, job *client.Job) error {
			out, err := job.Retry(ctx)
			switch {
			case err != nil:
				return err
			case !out.Retried:
				return refusedChange(env, s, out, "job %s was not retried, because it is no dead letter: its state is %s", job.ID, out.State)
			}
			return s.PrintLine(out, "job %s is queued again", job.ID)
		})
	c.Long = c.Short + `.

The job keeps its ID. The exit code is 4 if it is no dead letter. To retry many jobs, use: spillway redrive QUEUE.dead
To end a running attempt, use: spillway job fail`
	c.SuggestFor = []string{"redrive"}
	refuseReference(c)
	return c
}

// refuseReference makes `job retry` name `job fail` if it gets that command's arguments or flags. It quotes no argument, because
// one may be a receipt.
func refuseReference(c *cobra.Command) {
	refusal := func() error {
		return exit.Usagef("this command takes QUEUE and the ID of a failed job; to end a running attempt by its reference, use: spillway job fail")
	}
	checkArgs := c.Args
	c.Args = func(c *cobra.Command, args []string) error {
		if len(args) != 2 || !app.IsJobID(args[1]) {
			return refusal()
		}
		return checkArgs(c, args)
	}
	c.SetFlagErrorFunc(func(c *cobra.Command, err error) error {
		if unknown, ok := errors.AsType[*pflag.NotExistError](err); ok && slices.Contains([]string{"delay", "reason", "uncounted"}, unknown.GetSpecifiedName()) {
			return refusal()
		}
		return c.Parent().FlagErrorFunc()(c, err)
	})
}

// refusedChange reports a request that has changed nothing because of the job's state.
func refusedChange(env *app.Env, s *app.Connection, response any, format, id, state string) error {
	if !s.JSON {
		env.Notify(format, render.Printable(id), render.Printable(state))
	} else if err := s.PrintLine(response, ""); err != nil {
		return err
	}
	return &exit.SilentError{Code: exit.Conflict}
}
