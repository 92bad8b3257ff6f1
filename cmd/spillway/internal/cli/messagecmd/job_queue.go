package messagecmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/resourceflag"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// JobQueueCommand returns `spillway job-queue`.
func JobQueueCommand(env *app.Env) *cobra.Command {
	c := app.AsGroup(&cobra.Command{
		Use: "job-queue", Aliases: []string{"job-queues"}, Short: "Create and manage job queues, or run a command for each of their jobs",
	})
	c.Long = c.Short + `.

A job queue NAME is the topic NAME with the subscription "workers", and the topics NAME.results, NAME.dead and NAME.done.
The commands for topics and subscriptions work on these too. "spillway job" submits, follows and cancels jobs.`
	c.AddCommand(jobQueueCreate(env), jobQueueUpdate(env), jobQueueList(env), jobQueueShow(env), jobQueueWork(env), jobQueueDelete(env))
	return c
}

func jobQueueCreate(env *app.Env) *cobra.Command {
	var f resourceflag.JobQueue
	var c *cobra.Command
	c = env.APICommand("create QUEUE", "Create a job queue (idempotent)", func(ctx context.Context, s *app.Connection, args []string) error {
		topicConfig, topicErr := f.Topic.Config(c.Flags())
		subscriptionConfig, err := f.Workers.Config(env.FlagEnvironment())
		if err := cmp.Or(topicErr, err); err != nil {
			return err
		}
		q, err := s.Client.CreateJobQueue(ctx, args[0], client.JobQueueConfig{Topic: topicConfig, Subscription: subscriptionConfig})
		if err != nil {
			return err
		}
		return s.PrintLine(q, "job queue %s is set up", q.Name)
	})
	c.Long = c.Short + `.

By default a job has 5 attempts, keys share the workers fairly, and a result is kept for 7 days. The body of a job is freed when the
job has ended and is an hour old.

Like an application, this command gives an existing queue the limits, rates and retries that have changed since they were last named,
and warns if the queue keeps another value. The exit code is 4 if another flag differs. "spillway job-queue update" always applies its flags.`
	c.Example = "  spillway job-queue create videos --max-in-flight-per-key 2 --max-deliveries 3"
	f.Register(c.Flags())
	describeJobQueueFlags(c.Flags())
	return c
}

// describeJobQueueFlags rewords the help of the flags whose meaning or default is a job queue's own.
func describeJobQueueFlags(fs *pflag.FlagSet) {
	for name, usage := range map[string]string{
		"max-in-flight-per-key": "how many jobs of one key, such as a customer, run at once; 0 = no limit",
		"visibility-timeout":    "how soon a job runs again after its worker has died (default 30s)",
		"max-deliveries":        "attempts after which a job has failed (default 5)",
		"backoff":               "`delays` after the first, second, ... failed attempt; the last one repeats (default 1s,5s,30s,1m)",
		"result-lookup":         "how long the status and the result of a job are kept, 1m to 30d (default 7d)",
		"fair":                  "share the workers fairly between keys (default true)",
		"start":                 "`position` at which a deleted subscription workers is created again: earliest or latest",
		"max-latency":           "how long a job may take from becoming due until it ends before the status reports it (default 24h)",
		"max-delay":             "longest delay of a job (default 366d)",
		"dedup-window":          "how long a deduplication ID is remembered (default 24h)",
	} {
		if flag := fs.Lookup(name); flag != nil {
			flag.Usage = usage
		}
	}
}

func jobQueueShow(env *app.Env) *cobra.Command {
	c := env.APICommand("show QUEUE", "Show the state of a job queue, and count its jobs", func(ctx context.Context, s *app.Connection, args []string) error {
		q, err := s.Client.GetJobQueue(ctx, args[0])
		if err != nil {
			return explainMissingQueue(err, args[0])
		}
		unfinished := fmt.Sprintf("%s waiting, %s running", render.AtLeast(units.Group(q.Waiting), q.WaitingMore), units.Group(q.Running))
		if q.NotSent > 0 {
			unfinished += ", " + units.Group(q.NotSent) + " not sent"
		}
		rows := [][2]any{
			{"job queue", q.Name},
			{"state", q.State},
			{"created", render.TimeAndAge(q.CreatedAt)},
			{"jobs", render.AtLeast(units.Group(q.Jobs), q.WaitingMore)},
			{"unfinished", unfinished},
			{"totals", render.Totals(q.Totals)},
			{"results", q.ResultTopic},
			{"dead letters", q.DeadLetterTopic},
		}
		rows = append(rows, render.PaceRows(q.Pace)...)
		if len(q.Problems) > 0 {
			rows = append(rows, [2]any{"problems", strings.Join(render.ProblemLabels(q.Problems), ", ") +
				"; see: " + render.CommandOn("status", q.Name, q.Subscription)})
		}
		for i := range q.Problems {
			if p := &q.Problems[i]; p.Harmful() {
				rows = append(rows, [2]any{p.Code, p.Cause + " " + p.Action})
			}
		}
		return s.Print(q, rows)
	})
	c.Long = c.Short + ".\n\nFor its settings, use: spillway subscription show QUEUE workers"
	return c
}

func jobQueueList(env *app.Env) *cobra.Command {
	return env.ConnectedCommand("list", "List the job queues with their counts", func(ctx context.Context, s *app.Connection, _ []string) error {
		topics, err := app.Fetch(ctx, env, s, false, func(ctx context.Context) ([]*client.TopicEntry, error) {
			return app.Collect(s.Client.ListTopics(ctx, ""), 0)
		})
		if err != nil {
			return err
		}
		queues, err := jobQueuesAmong(ctx, env, s, topics)
		if err != nil {
			return err
		}
		columns := []string{"QUEUE", "STATE", "WAITING", "RUNNING", "SUCCEEDED", "DEAD LETTERED", "CANCELLED"}
		return app.PrintList(s, queues, columns, func(q *wire.JobQueueStatus) []any {
			var waiting any = q.Waiting
			if q.WaitingMore {
				waiting = fmt.Sprint(q.Waiting, "+")
			}
			return []any{q.Name, q.State, waiting, q.Running, q.Succeeded, q.DeadLettered, q.Cancelled}
		})
	})
}

// jobQueuesAmong asks about every topic, because a listing does not say which are job queues.
func jobQueuesAmong(ctx context.Context, env *app.Env, s *app.Connection, topics []*client.TopicEntry) ([]*wire.JobQueueStatus, error) {
	queues, err := parallel.Map(topics, func(t *client.TopicEntry) (*wire.JobQueueStatus, error) {
		if t.Link != nil {
			return nil, nil
		}
		q, err := app.Fetch(ctx, env, s, false, func(ctx context.Context) (*wire.JobQueueStatus, error) {
			return s.Client.GetJobQueue(ctx, t.Name)
		})
		if errors.Is(err, client.ErrNotJobQueue) || errors.Is(err, client.ErrTopicNotFound) {
			return nil, nil
		}
		return q, err
	})
	return slices.DeleteFunc(queues, func(q *wire.JobQueueStatus) bool { return q == nil }), err
}

func jobQueueWork(env *app.Env) *cobra.Command {
	f := consumeFlags{noun: "job", output: app.OutputRaw, start: client.Earliest, follow: true, useBackoff: true, checkCommand: true}
	var create, noResult bool
	c := env.ConnectedCommand("work QUEUE --exec COMMAND", "Run a command for each job of a job queue",
		func(ctx context.Context, s *app.Connection, args []string) error {
			f.result = !noResult
			if f.exec == "" {
				return exit.Usagef("--exec is required")
			}
			if err := f.check(); err != nil {
				return err
			}
			if _, err := openJobQueue(ctx, env, s, args[0], create, true); err != nil {
				return err
			}
			return runConsume(ctx, env, []string{args[0], wire.JobQueueSubscription}, f)
		})
	c.Long = c.Short + `.

The worker waits for jobs until it is interrupted. The command gets the body and the variables that "spillway help consume" lists.
If it exits with 0, its standard output is the job's result. Otherwise the job is retried after the queue's backoff.

The command reports progress with "spillway job progress", and finds the last progress of an earlier attempt in SPILLWAY_PROGRESS.
If its job is cancelled, its processes get SIGTERM, and SIGKILL 2 seconds later.
Once the worker is stopping, the file that SPILLWAY_STOPPING_FILE names exists, and a failure costs no attempt.`
	c.Example = `  spillway job-queue work videos --workers 4 --input file --exec 'ffmpeg -i "$SPILLWAY_BODY_FILE" -f webm -'`
	fs := c.Flags()
	f.registerCommand(fs)
	fs.BoolVar(&noResult, "no-result", false, "print the command's standard output, instead of storing it as the result")
	fs.BoolVar(&create, "create", false, "create the job queue if it does not exist")
	fs.Uint64Var(&f.max, "max", 0, "stop after this many jobs have run; 0 = no limit")
	fs.StringVar(&f.name, "name", "", "`name` of this worker in the subscription's status (default HOST:PID)")
	fs.BoolVarP(&f.quiet, "quiet", "q", false, "do not print a summary")
	return c
}

// openJobQueue opens a job queue, and creates it if create is set. With forever, it waits for an unavailable server without a limit.
func openJobQueue(ctx context.Context, env *app.Env, s *app.Connection, name string, create, forever bool) (*client.JobQueue, error) {
	q, err := app.Fetch(ctx, env, s, forever, func(ctx context.Context) (*client.JobQueue, error) {
		if create {
			return s.Client.JobQueue(ctx, name, client.JobQueueConfig{})
		}
		return s.Client.ExistingJobQueue(ctx, name)
	})
	return q, explainMissingQueue(err, name)
}

// explainMissingQueue replaces the error for a missing topic, whose advice would create an ordinary one.
func explainMissingQueue(err error, name string) error {
	if !errors.Is(err, client.ErrTopicNotFound) {
		return err
	}
	return &queue.Error{
		Op: "open job queue", Kind: queue.KindNotFound,
		Message: fmt.Sprintf("%s does not exist; create it with: spillway job-queue create %[1]s", name),
	}
}
