package backfillcmd

import (
	"cmp"
	"context"
	"errors"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/backfill"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/pkg/client"
)

func retryCommand(env *app.Env) *cobra.Command {
	var f runFlags
	c := backfillCommand(env, "retry NAME [NEW]", "Run the failed jobs of a backfill as a new backfill",
		func(ctx context.Context, source *session, args []string) error {
			name := source.RetryName()
			if len(args) > 1 {
				name = args[1]
			}
			p, err := f.plan(env, name)
			if err != nil {
				return err
			}
			return p.retry(ctx, source, name)
		})
	c.Long = c.Short + `.

The backfill must have ended. The new one is called NEW, or else NAME.retry, then NAME.retry2, and so on. Its jobs
have the IDs, keys, headers and bodies of the failed ones. It adds to the results of NAME, and announces its end in the same
topic. It inherits the settings, a dead-letter topic that a flag has named, and a trigger with --function or --command.
Pass --exec or --webhook again, because commands and secrets are not stored.

As with "spillway backfill run", the same command resumes the retry, and never sends a job twice.`
	c.Example = `  spillway backfill retry videos
  spillway backfill retry videos videos-slow --exec ./transcode --max-deliveries 1`
	f.register(c)
	return c
}

func (p *plan) retry(ctx context.Context, source *session, name string) error {
	env, conn := source.env, source.conn
	existing, err := open(ctx, env, conn, name)
	if err == nil {
		err = existing.CheckRetryOf(source.Backfill)
	}
	if err != nil && !errors.Is(err, client.ErrTopicNotFound) {
		return withNameAdvice(err)
	}
	if existing != nil && existing.IsSealed() { // the dead letters are not needed, and may have been dropped
		s := newSession(env, conn, existing)
		if err := s.request(ctx, func(ctx context.Context) error { return s.Configure(ctx, p.options) }); err != nil {
			return err
		}
		return p.run(ctx, s, nil, true)
	}
	status, err := source.readStatus(ctx)
	if err != nil {
		return err
	}
	var jobs *backfill.Jobs
	err = env.RetryUnavailable(ctx, conn, false, func() (err error) {
		jobs, err = source.FailedJobs(ctx, status)
		return err
	})
	if err != nil {
		return err
	}
	defer jobs.Close()
	notifyOfEarlierFailures(env, status, jobs.Len())
	if jobs.Len() < status.DeadLettered {
		env.Warn("the backfill has counted " + render.Plural(status.DeadLettered, "failed job") + ", but topic " + status.DeadLetterTopic +
			" has " + units.Group(jobs.Len()) + " of its jobs")
	}
	if others := status.Skipped(); others > 0 {
		env.Notify("a retry does not include the %s without an outcome, such as cancelled ones", render.Plural(others, "job"))
	}
	if jobs.Len() == 0 {
		return conn.PrintLine(status, "backfill %s has no failed jobs to retry", source.Name)
	}
	if err := cmp.Or(p.checkKeys(env, jobs, existing != nil), p.inheritTrigger(ctx, source, existing)); err != nil {
		return err
	}
	if err := source.request(ctx, func(ctx context.Context) error { return source.SetRetry(ctx, name) }); err != nil {
		return err
	}
	return p.start(ctx, env, conn, name, jobs)
}

// inheritTrigger adds the trigger of source to the plan. existing is the retry, if an earlier run has created it.
func (p *plan) inheritTrigger(ctx context.Context, source *session, existing *backfill.Backfill) error {
	if p.target != nil || p.workers.HasCommand() {
		return nil
	}
	if existing != nil {
		if own, err := newSession(source.env, source.conn, existing).readTrigger(ctx); err != nil || own != nil {
			return err
		}
	}
	trigger, err := source.readTrigger(ctx)
	switch {
	case err != nil || trigger == nil:
		return err
	case trigger.Webhook != nil:
		return exit.Usagef("backfill %s has called a webhook, whose secret cannot be read; pass --webhook and its other flags again", source.Name)
	}
	p.target = &trigger.TriggerConfig
	return nil
}
