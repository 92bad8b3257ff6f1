package messagecmd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/command"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	envJob     = command.EnvJob
	envReceipt = "SPILLWAY_RECEIPT"
	// maxReceiptInput is far above the length of a job reference.
	maxReceiptInput = 4 << 10

	receiptHelp = `Without arguments, the job is the reference in ` + envJob + `: the JSON that an SDK hands off. One argument, JOB, is such a reference,
or "-" to read it from standard input. After TOPIC and SUBSCRIPTION, RECEIPT defaults to ` + envReceipt + `, and may also be "-".
The exit code is 4 if the receipt no longer holds the job, and 10 if the command has learned that the job is cancelled.`
	jobIsGone = "the job is no longer yours, so stop working on it: it has timed out, was settled, or was started with this receipt, which a new one then replaced (or the receipt is another subscription's)"
)

// JobCommand returns `spillway job`.
func JobCommand(env *app.Env) *cobra.Command {
	c := app.AsGroup(&cobra.Command{Use: "job", Aliases: []string{"jobs"}, Short: "Submit, follow or cancel a job, or work on one by its reference"})
	c.Long = c.Short + `.

A sender's commands take the name of a job queue and the job's ID.

A handler's commands take the reference of a running job. A handler of an asynchronous trigger can hand that to another process,
such as a container. They need the right to consume, or under IAM to settle.

"fail" ends a running attempt, and "retry" gives new attempts to a job that has used them up.
To list the running jobs, use: spillway pending list QUEUE workers`
	c.Example = `  job=$(spillway job submit videos talk.mp4 --key customer-7)
  spillway job status videos "$job"
  spillway job result videos "$job" --wait 10m > talk.webm`
	c.AddCommand(jobSubmit(env), jobStatus(env), jobResult(env), jobCancel(env), jobRetry(env))
	c.AddCommand(jobBody(env), jobURL(env), jobProgress(env), jobAck(env), jobFail(env), jobDeadLetter(env), jobExtend(env), jobStart(env))
	return c
}

func jobAck(env *app.Env) *cobra.Command {
	var f resultFlags
	var c *cobra.Command
	c = untimedJobCommand(env, "ack", "Acknowledge a job that has succeeded", "", func(ctx context.Context, s *app.Connection, job client.JobReference) error {
		ack := func(ctx context.Context) error { return explainLoss(s.Client.AckJob(ctx, job), jobIsGone) }
		done := "the job has ended, by this ack or before it" // the server cannot tell which without a result
		if f.given {
			result, err := f.prepare(ctx, env, s, job) // --timeout does not limit an upload
			if err != nil {
				return explainLoss(err, "the result was not stored, because "+jobIsGone)
			}
			done = "acknowledged the job"
			ack = func(ctx context.Context) error { return s.Client.AckJobWithResult(ctx, job, result) }
		}
		if c.Flags().Changed("timeout") {
			return env.NotifyOnSuccess(s.WithTimeout(ctx, ack), "%s", done)
		}
		return env.NotifyOnSuccess(ack(ctx), "%s", done)
	})
	f.register(c)
	c.Long += `

While the server or the result topic is unavailable, the ack is retried for up to 12 hours, or for an explicit --timeout.
It can be repeated. If the job has already ended, even as a dead letter, an ack without a result succeeds.
One with a result succeeds only if the job has that result.`
	c.Example = `  spillway job ack   # with the reference in SPILLWAY_JOB
  echo "$RECEIPT" | spillway job ack videos encode -
  spillway job ack --result-file out.mp4 --result-header content-type=video/mp4`
	return c
}

func jobFail(env *app.Env) *cobra.Command {
	var o client.ReleaseOptions
	var delay units.Duration
	c := jobCommand(env, "fail", "End a job's running attempt as a failure", jobIsGone,
		func(ctx context.Context, s *app.Connection, job client.JobReference) error {
			return env.NotifyOnSuccess(s.Client.FailJob(ctx, job, o), "released the job")
		})
	c.Aliases = []string{"nack", "release"} // otherwise "ack" would be suggested for the first
	c.Long += "\nThe job runs again, unless that was its last attempt: it then becomes a dead letter. To give it new attempts, use: spillway job retry QUEUE ID"
	c.Example = `  spillway job fail --reason "out of memory" --delay 5m`
	c.Flags().Var(&delay, "delay", "how long the message waits, up to 366d (default: the backoff)")
	c.Flags().StringVar(&o.Reason, "reason", "", "`text` that says why the job has failed")
	c.Flags().BoolVar(&o.Uncounted, "uncounted", false, "do not count this delivery, for example because the machine is shutting down")
	c.PreRun = func(c *cobra.Command, _ []string) { o.Delay, o.HasDelay = delay.D, c.Flags().Changed("delay") }
	return c
}

func jobDeadLetter(env *app.Env) *cobra.Command {
	var reason string
	c := jobCommand(env, "dead-letter", "Move a job that can never succeed to the dead-letter topic", jobIsGone,
		func(ctx context.Context, s *app.Connection, job client.JobReference) error {
			const done = "the job has ended: it is a dead letter, unless it was purged or had expired" // the response does not say which
			return env.NotifyOnSuccess(s.Client.DeadLetterJob(ctx, job, reason), done)
		})
	c.Long += "\nIf the subscription has no dead-letter topic, the command fails and the job stays unsettled."
	c.Example = `  spillway job dead-letter --reason "not a video"`
	c.Flags().StringVar(&reason, "reason", "", "`text` that says why the job has failed")
	return c
}

func jobExtend(env *app.Env) *cobra.Command {
	var timeout units.Duration
	c := jobCommand(env, "extend", "Give a job more time", jobIsGone, func(ctx context.Context, s *app.Connection, job client.JobReference) error {
		err := s.Client.ExtendJob(ctx, job, timeout.D)
		if errors.Is(err, client.ErrJobCancelled) {
			return stopCancelledJob(env)
		}
		return env.NotifyOnSuccess(err, "the job now times out in %s", &timeout)
	})
	c.Example = `  spillway job extend --job-timeout 2h`
	addJobTimeout(c, &timeout)
	return c
}

func jobStart(env *app.Env) *cobra.Command {
	var timeout units.Duration
	c := jobCommand(env, "start", "Start the job of an event, and print its new receipt", "the event is a duplicate or came too late, so do not run its job",
		func(ctx context.Context, s *app.Connection, job client.JobReference) error {
			started, err := s.Client.StartJob(ctx, job, timeout.D)
			if err != nil {
				return err
			}
			return s.PrintLine(started, "%s", started.Receipt)
		})
	c.Long += `

An event can arrive twice or late, and only one start succeeds for each delivery. Pass the event's receiptHandle, and use
the printed receipt from then on. A job that an SDK has handed off is started already.`
	c.Example = `  echo "$EVENT" | jq -r '.Records[0].receiptHandle' | spillway job start videos encode - --job-timeout 1h`
	addJobTimeout(c, &timeout)
	return c
}

func addJobTimeout(c *cobra.Command, timeout *units.Duration) {
	c.Flags().Var(timeout, "job-timeout", "time from now after which the job is retried, 1s to 12h; required")
	c.PreRunE = func(c *cobra.Command, _ []string) error {
		switch {
		case !c.Flags().Changed("job-timeout"):
			return exit.Usagef("--job-timeout is required")
		case timeout.D < time.Second || timeout.D > queue.MaxJobTimeout:
			return exit.Usagef("--job-timeout: must be 1s to 12h, not %s", timeout)
		}
		return nil
	}
}

// jobCommand returns a command that acts on one job. lost is its message if the receipt no longer holds the job.
func jobCommand(env *app.Env, name, short, lost string, do func(context.Context, *app.Connection, client.JobReference) error) *cobra.Command {
	return untimedJobCommand(env, name, short, lost, func(ctx context.Context, s *app.Connection, job client.JobReference) error {
		return env.Request(ctx, s, func(ctx context.Context) error { return do(ctx, s, job) })
	})
}

// untimedJobCommand is jobCommand without a deadline or retries. If lost is empty, the server's message stays.
func untimedJobCommand(env *app.Env, name, short, lost string, do func(context.Context, *app.Connection, client.JobReference) error) *cobra.Command {
	c := env.ConnectedCommand(name+" [TOPIC] [SUBSCRIPTION] [RECEIPT]", short, func(ctx context.Context, s *app.Connection, args []string) error {
		job, err := readJob(env, args)
		if err != nil {
			return err
		}
		return explainLoss(do(ctx, s, job), lost)
	})
	c.Long = short + ".\n\n" + receiptHelp
	return c
}

// explainLoss replaces the message of an error that says that a receipt no longer holds its job, unless lost is empty.
func explainLoss(err error, lost string) error {
	if api, ok := errors.AsType[*client.APIError](err); ok && api.Code == queue.CodeClaimLost && lost != "" {
		api.Message = lost
	}
	return err
}

// readJob returns the job that the arguments select. Its errors do not quote a receipt.
func readJob(env *app.Env, args []string) (job client.JobReference, _ error) {
	if len(args) == 2 && app.Getenv(env.LookupEnv, envReceipt) == "" && app.IsJobID(args[1]) {
		return job, exit.Usagef("this command takes the reference of a running job, and not an ID; to run a failed job again, use: spillway job retry %s %s",
			render.ShellQuote(args[0]), args[1])
	}
	if len(args) >= 2 {
		text, source, err := readArgument(env, args[2:], "RECEIPT", envReceipt)
		if err != nil {
			return job, err
		}
		if json.Unmarshal([]byte(text), &job) != nil { // it may be a reference, as an SDK hands it off
			job.Receipt = text
		}
		job.Topic, job.Subscription = args[0], args[1]
		if _, err := queue.ParseReceipt(job.Receipt); err != nil {
			return job, exit.Usagef("%s is not a receipt", source)
		}
		return job, nil
	}
	if len(args) == 1 && args[0] != "-" && !strings.HasPrefix(strings.TrimSpace(args[0]), "{") {
		return job, exit.Usagef("missing argument SUBSCRIPTION; a single argument must be a job reference in JSON")
	}
	text, source, err := readArgument(env, args, "JOB", envJob)
	if err != nil {
		return job, err
	}
	err = json.Unmarshal([]byte(text), &job)
	if _, receiptErr := queue.ParseReceipt(job.Receipt); err != nil || receiptErr != nil || job.Topic == "" || job.Subscription == "" {
		return job, exit.Usagef("%s is not a job reference: a JSON object with topic, subscription and receipt", source)
	}
	return job, nil
}

// readArgument returns an optional argument, standard input if that is "-", or else an environment variable. source says which.
func readArgument(env *app.Env, args []string, name, variable string) (text, source string, _ error) {
	switch {
	case len(args) == 0:
		text, _ = env.LookupEnv(variable)
		if text == "" {
			return "", "", exit.Usagef("missing argument %s, and %s is not set", name, variable)
		}
		source = variable
	case args[0] == "-":
		input, err := io.ReadAll(io.LimitReader(env.Stdin, maxReceiptInput))
		if err != nil {
			return "", "", fmt.Errorf("read the receipt: %w", err)
		}
		text, source = string(input), "standard input"
	default:
		text, source = args[0], "argument "+name
	}
	return strings.TrimSpace(text), source, nil
}
