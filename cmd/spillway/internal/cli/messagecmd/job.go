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
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	envReceipt = "SPILLWAY_RECEIPT"
	// maxReceiptInput is far above the length of a receipt.
	maxReceiptInput = 4 << 10

	receiptHelp = `Without RECEIPT, it is read from ` + envReceipt + `, and with "-" from standard input. It may also be a job reference in JSON.
The exit code is 4 if the receipt no longer holds the job.`
	jobIsGone = "the job is no longer yours, so stop working on it: it has timed out, was settled, or was started with this receipt, which a new one then replaced (or the receipt is another subscription's)"
)

// JobCommand returns `spillway job`.
func JobCommand(env *app.Env) *cobra.Command {
	c := app.AsGroup(&cobra.Command{Use: "job", Aliases: []string{"jobs"}, Short: "Settle or extend the job of an asynchronous trigger by its receipt"})
	c.Long = c.Short + `.

A handler can hand its job to another process, such as a container, which reports the result with these commands.
They need the right to consume. To list the running jobs, use: spillway pending list TOPIC SUBSCRIPTION`
	c.AddCommand(jobAck(env), jobRetry(env), jobDeadLetter(env), jobExtend(env), jobStart(env))
	return c
}

func jobAck(env *app.Env) *cobra.Command {
	var f resultFlags
	c := untimedJobCommand(env, "ack", "Acknowledge a job that has succeeded", jobIsGone, func(ctx context.Context, s *app.Connection, job client.Job) error {
		ack := func(ctx context.Context) error { return s.Client.AckJob(ctx, job) }
		if f.given {
			result, err := f.prepare(ctx, env, s, job) // --timeout does not limit an upload
			if err != nil {
				return err
			}
			ack = func(ctx context.Context) error { return s.Client.AckJobWithResult(ctx, job, result) }
		}
		return env.NotifyOnSuccess(env.Request(ctx, s, ack), "acknowledged the job")
	})
	f.register(c)
	c.Long += "\nSo that it can be repeated, it also succeeds if the message has already left the subscription, even as a dead letter."
	c.Long += "\nIf a result cannot be stored, the job stays unsettled. After exit code 5, extend the job and repeat the ack."
	c.Example = `  spillway job ack videos encode   # with the receipt in SPILLWAY_RECEIPT
  echo "$RECEIPT" | spillway job ack videos encode -
  spillway job ack videos encode --result-file out.mp4 --result-header content-type=video/mp4`
	return c
}

func jobRetry(env *app.Env) *cobra.Command {
	var o client.ReleaseOptions
	var delay units.Duration
	c := jobCommand(env, "retry", "Report that a job has failed, so that it is retried", jobIsGone,
		func(ctx context.Context, s *app.Connection, job client.Job) error {
			return env.NotifyOnSuccess(s.Client.RetryJob(ctx, job, o), "released the job")
		})
	c.Aliases = []string{"nack", "release"} // otherwise "ack" would be suggested for the first
	c.Long += "\nA job that fails on its last delivery becomes a dead letter."
	c.Example = `  spillway job retry videos encode --reason "out of memory" --delay 5m`
	c.Flags().Var(&delay, "delay", "how long the message waits, up to 366d (default: the backoff)")
	c.Flags().StringVar(&o.Reason, "reason", "", "`text` that says why the job has failed")
	c.Flags().BoolVar(&o.Uncounted, "uncounted", false, "do not count this delivery, for example because the machine is shutting down")
	c.PreRun = func(c *cobra.Command, _ []string) { o.Delay, o.HasDelay = delay.D, c.Flags().Changed("delay") }
	return c
}

func jobDeadLetter(env *app.Env) *cobra.Command {
	var reason string
	c := jobCommand(env, "dead-letter", "Move a job that can never succeed to the dead-letter topic", jobIsGone,
		func(ctx context.Context, s *app.Connection, job client.Job) error {
			return env.NotifyOnSuccess(s.Client.DeadLetterJob(ctx, job, reason), "moved the job to the dead-letter topic")
		})
	c.Long += "\nIf the subscription has no dead-letter topic, the command fails and the job stays unsettled."
	c.Example = `  spillway job dead-letter videos encode --reason "not a video"`
	c.Flags().StringVar(&reason, "reason", "", "`text` that says why the job has failed")
	return c
}

func jobExtend(env *app.Env) *cobra.Command {
	var timeout units.Duration
	c := jobCommand(env, "extend", "Give a job more time", jobIsGone, func(ctx context.Context, s *app.Connection, job client.Job) error {
		return env.NotifyOnSuccess(s.Client.ExtendJob(ctx, job, timeout.D), "the job now times out in %s", &timeout)
	})
	c.Example = `  spillway job extend videos encode --job-timeout 2h`
	addJobTimeout(c, &timeout)
	return c
}

func jobStart(env *app.Env) *cobra.Command {
	var timeout units.Duration
	c := jobCommand(env, "start", "Start the job of an event, and print its new receipt", "the event is a duplicate or came too late, so do not run its job",
		func(ctx context.Context, s *app.Connection, job client.Job) error {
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
func jobCommand(env *app.Env, name, short, lost string, do func(context.Context, *app.Connection, client.Job) error) *cobra.Command {
	return untimedJobCommand(env, name, short, lost, func(ctx context.Context, s *app.Connection, job client.Job) error {
		return env.Request(ctx, s, func(ctx context.Context) error { return do(ctx, s, job) })
	})
}

// untimedJobCommand is jobCommand without a deadline or retries.
func untimedJobCommand(env *app.Env, name, short, lost string, do func(context.Context, *app.Connection, client.Job) error) *cobra.Command {
	c := env.ConnectedCommand(name+" TOPIC SUBSCRIPTION [RECEIPT]", short, func(ctx context.Context, s *app.Connection, args []string) error {
		receipt, err := readReceipt(env, args[2:])
		if err != nil {
			return err
		}
		job := client.Job{Topic: args[0], Subscription: args[1], Receipt: receipt}
		err = do(ctx, s, job)
		if api, ok := errors.AsType[*client.APIError](err); ok && api.Code == queue.CodeClaimLost {
			api.Message = lost
		}
		return err
	})
	c.Long = short + ".\n\n" + receiptHelp
	return c
}

// readReceipt returns the receipt that the optional argument selects. Its errors do not quote it.
func readReceipt(env *app.Env, args []string) (string, error) {
	var text, source string
	switch {
	case len(args) == 0:
		text, _ = env.LookupEnv(envReceipt)
		if text == "" {
			return "", exit.Usagef("missing argument RECEIPT, and %s is not set", envReceipt)
		}
		source = envReceipt
	case args[0] == "-":
		input, err := io.ReadAll(io.LimitReader(env.Stdin, maxReceiptInput))
		if err != nil {
			return "", fmt.Errorf("read the receipt: %w", err)
		}
		text, source = string(input), "standard input"
	default:
		text, source = args[0], "argument RECEIPT"
	}
	text = strings.TrimSpace(text)
	var reference client.Job
	if json.Unmarshal([]byte(text), &reference) == nil { // as an SDK hands it off
		text = reference.Receipt
	}
	if _, err := queue.ParseReceipt(text); err != nil {
		return "", exit.Usagef("%s is not a receipt", source)
	}
	return text, nil
}
