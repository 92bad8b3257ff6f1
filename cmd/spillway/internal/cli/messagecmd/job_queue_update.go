package messagecmd

import (
	"cmp"
	"context"
	"errors"
	"reflect"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/topiccmd"
	"github.com/spillway-mq/spillway/internal/config/resourceflag"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// jobQueueChange is what the flags of `job-queue update` ask of a queue that exists.
type jobQueueChange struct {
	queue   *wire.JobQueue
	jobs    client.TopicPatch
	workers client.SubscriptionConfig
}

func jobQueueUpdate(env *app.Env) *cobra.Command {
	var f resourceflag.JobQueue
	var c *cobra.Command
	read := func(ctx context.Context, s *app.Connection, name string) (jobQueueChange, error) {
		jobs, jobsErr := f.Topic.Patch(c.Flags())
		workers, workersErr := f.Workers.Config(env.FlagEnvironment())
		if err := cmp.Or(jobsErr, workersErr); err != nil {
			return jobQueueChange{}, err
		}
		q, err := s.Client.OpenJobQueue(ctx, name, client.JobQueueConfig{})
		return jobQueueChange{queue: q, jobs: jobs, workers: workers}, explainMissingQueue(err, name)
	}
	c = env.APICommand("update QUEUE", "Change a job queue's settings; omitted settings are left unchanged",
		func(ctx context.Context, s *app.Connection, args []string) error {
			change, err := read(ctx, s, args[0])
			if err != nil {
				return err
			}
			return asQueueUpdate(change.apply(ctx, env, s), args[0])
		})
	c.Long = c.Short + `.

The change applies at once, and lasts until an application names a new value or a declaration is applied. Applications that name
the former value still start, and log the difference. The ordering cannot be changed.`
	c.Example = "  spillway job-queue update videos --max-in-flight-per-key 3"
	f.RegisterUpdate(c.Flags())
	describeJobQueueFlags(c.Flags())
	return env.Destructive(app.AsUpdate(c), func(ctx context.Context, s *app.Connection, args []string) (app.Loss, error) {
		change, err := read(ctx, s, args[0])
		if err != nil {
			return app.Loss{}, err
		}
		loss, err := topiccmd.UpdateLoss(ctx, s, args[0], change.jobs)
		return loss, asQueueUpdate(err, args[0])
	})
}

// asQueueUpdate makes the error of a request for a queue's topic or subscription speak of the queue.
func asQueueUpdate(err error, name string) error {
	if e, ok := errors.AsType[*client.APIError](err); ok {
		e.Op = "update job queue " + name
	}
	return err
}

func (c *jobQueueChange) apply(ctx context.Context, env *app.Env, s *app.Connection) error {
	name, changesJobs := c.queue.Name, !reflect.ValueOf(c.jobs).IsZero()
	if !reflect.ValueOf(c.workers).IsZero() {
		if changesJobs { // an invalid flag must change nothing
			if _, err := s.Client.DryRunTopic(ctx, name, client.TopicChange{Update: &c.jobs}); err != nil {
				return err
			}
		}
		old, err := s.Client.GetSubscriptionSettings(ctx, name, c.queue.Subscription)
		if err != nil {
			return err
		}
		if _, err := s.Client.UpdateSubscription(ctx, name, c.queue.Subscription, c.workers); err != nil {
			return err
		}
		env.NotifyAll(resourceflag.RateLimitConsequences(old.Config, c.workers))
	}
	report := func(*client.Topic) error {
		if c.workers.DeadLetterTopic != nil {
			c.queue.DeadLetterTopic = *c.workers.DeadLetterTopic
		}
		return s.PrintLine(c.queue, "job queue %s is updated", name)
	}
	if !changesJobs {
		return report(nil)
	}
	return topiccmd.UpdateTopic(ctx, env, s, name, c.jobs, report)
}
