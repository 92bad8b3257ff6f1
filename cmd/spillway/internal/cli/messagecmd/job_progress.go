package messagecmd

import (
	"context"
	"encoding/json"
	"io"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/command"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/pkg/client"
)

func jobProgress(env *app.Env) *cobra.Command {
	var value json.RawMessage
	c := env.APICommand("progress VALUE [TOPIC] [SUBSCRIPTION] [RECEIPT]", "Report the progress of a running job of a job queue",
		func(ctx context.Context, s *app.Connection, args []string) error {
			job, err := readJob(env, args[1:])
			if err != nil {
				return err
			}
			cancelled, err := s.Client.ReportProgress(ctx, job, value)
			if err == nil && cancelled {
				return stopCancelledJob(env)
			}
			return explainLoss(err, jobIsGone)
		})
	sendRequest := c.RunE
	c.RunE = func(c *cobra.Command, args []string) (err error) {
		if value, err = client.EncodeProgress(json.RawMessage(args[0])); err != nil {
			return exit.Usagef("%s", exit.Line(err, ""))
		}
		path := app.Getenv(env.LookupEnv, command.EnvProgressFile)
		if path == "" || len(args) > 1 {
			return sendRequest(c, args)
		}
		return app.WriteFile(command.EnvProgressFile, path, func(w io.Writer) error {
			_, err := w.Write(value)
			return err
		})
	}
	c.Long = c.Short + `.

VALUE is JSON of up to 1 KiB. The job's status shows it, and the next attempt's command gets it in SPILLWAY_PROGRESS.

In the command of a worker or a trigger, this needs no server and no token: it writes the file that ` + command.EnvProgressFile + `
names, from which the worker sends the latest value. Elsewhere each call sends a request, and the exit code is 10 if the job
was cancelled. Then stop working on it, and run "spillway job ack".

` + receiptHelp
	c.Example = `  spillway job progress '{"percent": 40}'`
	return c
}

// stopCancelledJob is the outcome of a command that has learned that its caller's job is cancelled.
func stopCancelledJob(env *app.Env) error {
	env.Notify("the job was cancelled, so stop working on it, and run: spillway job ack")
	return &exit.SilentError{Code: exit.Cancelled}
}
