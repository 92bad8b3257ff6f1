package awscmd

import (
	"cmp"
	"context"
	"errors"
	"math"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/cost"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/internal/aws/preset"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/pkg/queue"
)

type costFlags struct {
	size                               units.Size
	keep, keepConsumed, commitInterval units.Duration
	handlerTime, progress, resultWait  units.Duration
	triggerMode                        string
	stack                              costStackFlags
	w                                  cost.Workload
}

// CostCommand returns `spillway cost`.
func CostCommand(env *app.Env) *cobra.Command {
	f := costFlags{size: units.NewSize(1000), keep: units.NewDuration(7 * 24 * time.Hour)}
	c := &cobra.Command{
		Use:   "cost",
		Short: "Estimate what a workload costs on AWS",
		Long: `Estimate what a workload costs on AWS, compared with SQS, SNS, Kinesis and MSK.

The command runs a sample of the workload through the same code that runs on AWS, against in-memory stores
that count requests, and prices those requests. It needs no server, AWS account or network.

By default it prices the Lambda functions of a standard stack as "spillway deploy" creates it; --preset lean
prices the lean one. For a stack with the defaults of the CDK construct or the release template, as earlier
versions created it, pass --recovery-days 35 --dashboard --metrics all --poll-pause 0.

With --server it prices one "serve --aws" process, in which concurrent requests share commits, so the cost
per message falls as --rate rises. That estimate is for plain requests: without producer IDs, delays or
piggybacked acks. With --processes, several processes share the requests evenly, and each topic has
an owner that commits for all of them.

Workers are assumed to have fast handlers and the SDKs' default settings: they claim the messages that have
arrived, up to 1,000, and send acks with the next claim. Lambda bills the time that they wait for messages, so
set --workers. For slow handlers, set --handler-time. If a worker has only one handler, or always has a backlog,
also set --claim to its concurrency. If the estimate may be more than 25% too low, the output says so.
With --max-in-flight-per-key, each key is assumed to have jobs that wait for that limit.

With --job-queue, each message is a job that takes --handler-time and has a result of its own size. Jobs and
results are kept for a job queue's default times. --progress adds the handlers' reports of progress, and
--result-wait a caller that waits for each result. The price leaves out your own requests for statuses.

With --trigger-mode async, an asynchronous trigger replaces the workers, and each message is a job that takes
--handler-time. Jobs start as they arrive, at --rate. For a backlog that keeps the trigger's concurrency in use,
give --running-jobs instead. The price leaves out your own function or webhook.

With --forwards, each destination has the subscriptions, the workers and its own copy of the messages. The
messages that arrive together are forwarded together, so the cost per message falls as --rate rises. An SNS
topic is priced with raw delivery unless you pass --envelopes. If one topic cannot forward that much, the
output says so, and names the memory that would suffice.

A KMS key of your own is not included. It adds $1 a month, and $0.03 for 10,000 requests to KMS, which S3 and
DynamoDB limit by caching data keys for each caller.

If a new table may throttle the load, the output recommends a value for the setting warmWriteUnits.

The output ends with advice: the monthly cost on the functions, on one process with a commit interval, and
on other services. The advice always uses the lean preset, except for the settings that you give as flags.`,
		Example: `  spillway cost --batch 10 --size 1KB
  spillway cost --preset lean --batch 100 --keep 4d --workers 4
  spillway cost --preset lean --batch 10 --size 100KB --keep-consumed 1h
  spillway cost --preset lean --batch 1 --table-capacity 500/600
  spillway cost --batch 100 --size 4KiB --groups 3 --rate 500 --keep 1d --replays 1
  spillway cost --batch 1 --size 10MB --recovery-days 1
  spillway cost --batch 1 --api sqs
  spillway cost --batch 1 --api sqs --topics 1000 --rate 0.00056 --workers 0
  spillway cost --batch 1 --trigger-mode async --handler-time 6h --running-jobs 1000 --extensions 5
  spillway cost --job-queue --handler-time 1m --progress 10s --max-in-flight-per-key 2 --rate 8 --workers 125
  spillway cost --batch 10 --api sqs --forwards 3
  spillway cost --batch 1 --rate 1000 --server --commit-interval 100ms
  spillway cost --batch 1 --size 200 --producers 32 --output json`,
		RunE: func(c *cobra.Command, _ []string) error {
			if f.w.API == cost.SQS {
				for _, flag := range []string{"keep", "keep-consumed"} {
					if c.Flags().Changed(flag) {
						return exit.Usagef("--%s: cannot be used with --api sqs, because a queue always keeps deleted messages for an hour", flag)
					}
				}
				f.keep.D = cost.QueueKeep
			}
			if f.w.JobQueue && !c.Flags().Changed("keep") && !c.Flags().Changed("keep-consumed") {
				f.keepConsumed.D, _ = cost.JobQueueRetention()
			}
			if f.keepConsumed.D > 0 && !c.Flags().Changed("keep") {
				f.keep.D = 0
			}
			for _, flag := range []string{"commit-interval", "processes"} {
				if !c.Flags().Changed(flag) {
					continue
				}
				if c.Flags().Changed("server") && !f.w.Server {
					return exit.Usagef("--%s: applies only to a server, so it cannot be used with --server=false", flag)
				}
				f.w.Server = true
			}
			if f.w.Server && !c.Flags().Changed("producers") {
				f.w.Producers = 0
			}
			if (f.w.Server || f.w.API == cost.SQS) && !c.Flags().Changed("piggyback-acks") {
				f.w.PiggybackAcks = false
			}
			if err := f.applyTriggerMode(c); err != nil {
				return err
			}
			return runCost(c.Context(), env, &f)
		},
	}
	fs := c.Flags()
	fs.Var(&f.size, "size", "size of each message body")
	fs.IntVar(&f.w.Batch, "batch", 10, "messages per produce request")
	fs.IntVar(&f.w.Topics, "topics", 1, "number of topics or queues; each has the whole --rate, and its own subscriptions and workers")
	fs.IntVar(&f.w.Segments, "segments", 1, "number of segments of the topic")
	fs.BoolVar(&f.w.Keyed, "keyed", false, "give each message its own key, so that a request writes to many segments")
	fs.IntVar(&f.w.Groups, "groups", 1, "number of subscriptions; each consumes every message")
	fs.IntVar(&f.w.Forwards, "forwards", 0, "number of topics that each message is forwarded to; with --api sqs, of queues subscribed to an SNS topic")
	fs.BoolVar(&f.w.Envelopes, "envelopes", false, "the SNS topic delivers JSON envelopes, not raw messages; needs --api sqs and --forwards")
	fs.IntVar(&f.w.Claim, "claim", 0,
		"messages per claim (default: those that have arrived, up to 1,000, or 10 with --api sqs; one batch with --server)")
	fs.IntVar(&f.w.Workers, "workers", 1, "number of worker processes of each subscription; 0 leaves out the cost of waiting")
	fs.Var(&f.handlerTime, "handler-time", "mean time that a handler takes for a message; does not affect a server's price (default: none)")
	fs.IntVar(&f.w.LimitPerKey, "max-in-flight-per-key", 0, "the subscriptions' limit per key; needs --handler-time (default: none)")
	fs.BoolVar(&f.w.JobQueue, "job-queue", false, "price a job queue whose jobs have results; needs --handler-time")
	fs.Var(&f.progress, "progress", "time between a handler's reports of progress; needs --job-queue (default: none)")
	fs.Var(&f.resultWait, "result-wait", "how long a caller waits for each job's result; needs --job-queue (default: nobody waits)")
	fs.StringVar(&f.triggerMode, "trigger-mode", "sync", "sync prices workers, and a synchronous trigger beside them; async prices an asynchronous trigger")
	fs.IntVar(&f.w.RunningJobs, "running-jobs", 0, "concurrency of an asynchronous trigger with a backlog; replaces --rate (default: no backlog)")
	fs.IntVar(&f.w.Extensions, "extensions", 0, "how many times each asynchronous job extends its claim")
	fs.IntVar(&f.w.Producers, "producers", 1,
		"number of idempotent producers; 0 = requests without a producer ID. With --server it is 0, and no other value is allowed")
	fs.Float64Var(&f.w.Delayed, "delayed", 0, "`fraction` of messages that are delayed, 0 to 1")
	fs.Float64Var(&f.w.Rate, "rate", 100, "messages per second")
	fs.Var(&f.keep, "keep", "retention age of the topic")
	fs.Var(&f.keepConsumed, "keep-consumed", "keep consumed messages only this long; without --keep, the topic then has no age limit")
	fs.IntVar(&f.w.Replays, "replays", 0, "how many times each message is read again from the log")
	fs.BoolVar(&f.w.Compressible, "compressible", false, "bodies are JSON that compresses, not random bytes")
	fs.StringVar(&f.w.API, "api", cost.Native, "API that clients use: native or sqs (with --keyed, a FIFO queue; with --forwards, SNS)")
	fs.BoolVar(&f.w.ByReference, "by-reference", false, "upload each body to the bucket; bodies above 1 MiB always are")
	fs.BoolVar(&f.w.PiggybackAcks, "piggyback-acks", true,
		"send acknowledgements with the next claim, as the SDKs do; off with --server or --api sqs")
	fs.BoolVar(&f.w.Server, "server", false, "price one \"serve --aws\" process instead of the Lambda functions")
	fs.Var(&f.commitInterval, "commit-interval", "the server's --commit-interval; implies --server (default: off)")
	fs.IntVar(&f.w.Processes, "processes", 0, "number of server processes; implies --server (default: 1)")
	f.stack.register(fs)
	fs.Lookup("processes").DefValue = ""
	fs.Lookup("max-in-flight-per-key").DefValue = ""
	fs.Lookup("claim").DefValue = ""
	fs.Lookup("running-jobs").DefValue = ""
	return c
}

// applyTriggerMode replaces the workload's workers with an asynchronous trigger, if the flags ask for one.
func (f *costFlags) applyTriggerMode(c *cobra.Command) error {
	if f.triggerMode == "sync" {
		return nil
	}
	switch {
	case f.triggerMode != string(queue.TriggerAsync):
		return exit.Usagef("--trigger-mode: must be sync or async, not %q", f.triggerMode)
	case c.Flags().Changed("workers"):
		return exit.Usagef("--workers: cannot be used with --trigger-mode async, because the trigger replaces the workers")
	case f.w.RunningJobs > 0 && c.Flags().Changed("rate"):
		return exit.Usagef("--rate: cannot be used with --running-jobs, because that and --handler-time determine the rate")
	}
	f.w.Async, f.w.Workers = true, 0
	if f.w.RunningJobs > 0 && f.handlerTime.D > 0 {
		f.w.Rate = float64(f.w.RunningJobs) / f.handlerTime.D.Seconds()
	}
	return nil
}

func runCost(ctx context.Context, env *app.Env, f *costFlags) error {
	cfg, err := app.Configure(env.Globals, env.LookupEnv)
	if err != nil {
		return err
	}
	const limit = min(queue.MaxUploadBytes, math.MaxInt)
	if f.size.Bytes < 1 || f.size.Bytes > limit {
		return exit.Usagef("--size: must be 1 to %d bytes, not %d", limit, f.size.Bytes)
	}
	if err := f.stack.validate(); err != nil {
		return err
	}
	if f.w.Topics < 1 {
		return exit.Usagef("--topics: must be at least 1, not %d", f.w.Topics)
	}
	w := f.stack.apply(f.w, f.stack.preset)
	w.Size, w.Keep, w.Consumed, w.CommitInterval = int(f.size.Bytes), f.keep.D, f.keepConsumed.D, f.commitInterval.D
	w.HandlerTime, w.Progress, w.ResultWait = f.handlerTime.D, f.progress.D, f.resultWait.D
	if err := w.Check(); err != nil {
		return exit.Usagef("%w", err)
	}
	if w.Keep == 0 && w.Consumed == 0 {
		env.Notify("--keep 0 excludes storage costs; for a topic that keeps messages forever, specify the period to price, as in --keep 365d")
	}
	if n := w.ScaledSegments(); w.Server && n > w.Segments {
		env.Notify("at this rate, automatic scaling splits the topic into at least %d segments, each with its own commits; "+
			"this estimate is for --segments %d", n, w.Segments)
	}
	result, text, err := estimateCost(ctx, w, &f.stack)
	switch {
	case errors.Is(err, cost.ErrCapacity):
		return exit.Usagef("--table-capacity: %w", err)
	case errors.Is(err, context.DeadlineExceeded): // the sample has the deadlines of real requests, which --timeout does not change
		return &queue.Error{
			Op: "estimate cost", Kind: queue.KindUnavailable,
			Message: "the sample timed out, probably because this machine is overloaded or was suspended",
		}
	case err != nil:
		return err
	}
	return cfg.PrintResult(env.Stdout, result, func() string { return text })
}

// estimateCost returns the bill for w and the advice for the same load on the lean stack, as a value for JSON output and as text.
func estimateCost(ctx context.Context, w cost.Workload, stack *costStackFlags) (result any, text string, _ error) {
	var estimator cost.Estimator
	var advice *cost.Advice
	var advising errgroup.Group
	advised := stack.apply(w, preset.Lean)
	if w.Server && !stack.fs.Changed("piggyback-acks") {
		advised.PiggybackAcks = w.API != cost.SQS // only the server's estimate needs separate acks
	}
	advising.Go(func() (err error) {
		advice, err = estimator.Advise(ctx, advised)
		return err
	})
	if w.Server {
		bill, err := estimator.OfServer(ctx, w)
		if err := cmp.Or(err, advising.Wait()); err != nil {
			return nil, "", err
		}
		bill.Advice = advice
		return bill, serverBillText(bill) + warmingText(bill.Warming) + adviceText(advice, stack.leanDeployCommand()), nil
	}
	bill, err := estimator.Of(ctx, w)
	if err := cmp.Or(err, advising.Wait()); err != nil {
		return nil, "", err
	}
	bill.Advice = advice
	text = billText(bill) + accuracyText(bill) + warmingText(bill.Warming) + adviceText(advice, stack.leanDeployCommand())
	if bill.Overload != "" {
		text = "The stack cannot carry this load: " + bill.Overload + ".\n\n" + text
	}
	return bill, text, nil
}
